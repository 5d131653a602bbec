# make            builds bin/isthmus
# make demo       runs four clusters on loopback
# make test       runs the unit tests
# make help       lists the targets

GO       ?= go
BIN      := bin/isthmus
BUILD    := build
DEMO     := $(BUILD)/demo
# The release that users upgrade from and roll back to. Its sources and its binary are kept in build/release.
PREVIOUS := $(BUILD)/release/$(shell sed -n '1s/commit //p' test/repo/release/previous.txt)
PREVIOUS_ENV := ISTHMUS_PREVIOUS=$(abspath $(PREVIOUS))
FUZZTIME ?= 30s
SERVER_FUZZTIME ?= 5m
DEMO_DIR ?= isthmus-demo

# Binaries and tests use the same settings, so that each package is compiled once. -trimpath
# lets clones in other directories share the build cache.
export CGO_ENABLED := 0
# make GOFIPS140=v1.26.0 links that version of Go's cryptographic module, and turns FIPS 140-3 mode on.
export GOFIPS140 ?= off
export GOFLAGS := $(shell $(GO) env GOFLAGS 2>/dev/null) -trimpath

# With the default GOGC, the linker, Helm and the tests spend a third of their time collecting garbage. Processes whose memory
# is measured have their own environment. Vetting is left to make vet.
GOTEST := GOGC=400 $(GO) test -vet=off

# The tiers of test/README.md. A test's tier is that of its directory, unless its file has the build tag integration.
PACKAGES = $(shell $(GO) list -e -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}' ./...)
MODULE   = $(shell $(GO) list -m)
UNIT_PACKAGES = $(filter-out $(addprefix $(MODULE)/test/,integration/% long/% clusters%),$(PACKAGES))
INTEGRATION_FILES = $(shell grep -rl --include='*_test.go' '^//go:build.* integration' $(filter-out $(BUILD)/,$(wildcard */))) \
  $(shell $(GO) list -f '{{range .TestGoFiles}}{{$$.Dir}}/{{.}} {{end}}{{range .XTestGoFiles}}{{$$.Dir}}/{{.}} {{end}}' ./test/integration/... ./test/long/...)
INTEGRATION_PACKAGES = $(sort $(dir $(abspath $(INTEGRATION_FILES))))
# Selecting these tests by name keeps the unit tests in the same packages from running again.
INTEGRATION_TESTS = $(shell grep -hoE '^func (Test|Fuzz|Example)\w*' $(INTEGRATION_FILES) | cut -d ' ' -f 2 | sort -u | paste -sd '|')

.DEFAULT_GOAL := build
.PHONY: build demo test help clean copy vet vet-macos lint fmt generate screenshot race integration page smoke e2e-packages \
  clusters gameday published platforms e2e e2e-faults fuzz fuzz-server mutate stress nightly nightly-targets vuln \
  soak soak-laws soak-sim soak-processes newest-kubernetes coredns-versions churn \
  bench bench-cost bench-propagation bench-dns bench-published bench-tunnel bench-scale prerelease release publish baseline previous previous-names

include test/tools/programs.mk

##@ Get started

build: $(BIN) ## build bin/isthmus; GOFIPS140=v1.26.0 for FIPS 140-3 mode

# Always run go build: its cache tracks changes better than make. GOGC saves the compiler most of its garbage collection.
.PHONY: $(BIN) $(DEMO)
$(BIN) $(DEMO):
	@command -v $(GO) >/dev/null || { echo "make: Go 1.27 or newer is needed: https://go.dev/doc/install" >&2; exit 2; }
	GOGC=400 $(GO) build $(TAGS) $(DEMO_GCFLAGS) -ldflags '-s -w' -o $@ ./cmd/isthmus

# The same binary without the Kubernetes client and most CoreDNS plugins, which take
# half of the first build.
$(DEMO): TAGS := -tags demo

# Without optimization and debug information, the first build takes a third less time.
UNOPTIMIZED := -N -l -dwarf=false

# The compiler needs the least processor time with one thread (-c=1). These packages get all cores, which would otherwise be idle.
COMPILED_ALONE := runtime ./internal/watcher ./internal/cli/demo ./cmd/isthmus

# If bin/isthmus exists, reusing its cached packages is faster.
ifeq ($(wildcard $(BIN)),)
demo: DEMO_GCFLAGS := -gcflags='all=$(UNOPTIMIZED) -c=1' $(foreach package,$(COMPILED_ALONE),-gcflags='$(package)=$(UNOPTIMIZED)')
endif

# The directory has the demo's keys, so a new one is a link that leads out of the clone.
demo: $(DEMO) ## run four clusters on loopback; stop with Ctrl-C
	@[ $(origin DEMO_DIR) != file ] || [ -d $(DEMO_DIR) ] || { dir=$$(mktemp -d "$${TMPDIR:-/tmp}/isthmus-demo.XXXXXX") && ln -sfn "$$dir" $(DEMO_DIR); }
	$(DEMO) demo --dir $(DEMO_DIR)

# The copy keeps its modification time if the binary is unchanged, so that cached test results
# stay valid. Running tests can use it while another make builds.
copy: build
	@mkdir -p $(BUILD); cmp -s $(BIN) $(BUILD)/isthmus || cp $(BIN) $(BUILD)/isthmus

# The first make test spends most of its time compiling. So it leaves out debug information, and inlines only in the standard library
# and in the package batch, whose allocation limits depend on that. If bin/isthmus exists, reusing its cached packages is faster.
# The flags are in GOFLAGS, because tests that run go must find the same packages in the cache.
INLINED := std github.com/isthmus-dns/isthmus/pkg/batch
ifeq ($(FULL)$(wildcard $(BIN)),)
test: GOFLAGS += '-gcflags=all=-l -c=1 -dwarf=false' $(foreach pattern,$(INLINED),'-gcflags=$(pattern)=-c=1 -dwarf=false')
TEST_BIN := $(BUILD)/unoptimized/isthmus
else
TEST_BIN := $(BIN)
endif

# These start first, so that no core is idle at the end.
SLOW_PACKAGES := ./internal/watcher/ ./tunnel/proxy/ ./tunnel/requests/ ./plugin/isthmus/ ./tunnel/

# Many tests wait for sockets and timers, so more run at once than there are cores. Fuzz targets run their corpora.
UNIT_FLAGS = -p 6 -parallel 8 $(if $(FULL),,-short) $(if $(value RUN),-v -run '$(value RUN)')

# With PKG, the few tests that run the binary build it themselves. Go's cache of results would miss a change to it.
test: ## run the unit tests and the checks of the repository in short form; FULL=1 as in CI; PKG=./gossip and RUN=TestName select some
ifdef PKG
	$(GOTEST) -count=1 $(UNIT_FLAGS) $(PKG)
else
	@echo 'Step 1 of 2: compiling Isthmus with CoreDNS and the Kubernetes client. The first time, this takes about 5 minutes on two cores.'
	+@$(MAKE) --silent copy BIN=$(TEST_BIN)
	@echo 'Step 2 of 2: compiling and running the $(if $(FULL),full,short) tests of $(words $(UNIT_PACKAGES)) packages, the slowest first.'
	@ISTHMUS_BIN=$(CURDIR)/$(BUILD)/isthmus $(GOTEST) $(UNIT_FLAGS) $(SLOW_PACKAGES) $(UNIT_PACKAGES)
endif

clean: ## remove build output
	rm -rf bin $(BUILD)

help: ## list the targets
	@sed -n -e 's/^##@ \(.*\)/\n\1/p' -e 's/^\([a-z0-9-]*\):.*## \(.*\)/  \1\t\2/p' Makefile | sed 1d | expand -t 22

##@ Before a commit

# go list -export compiles the demo's binary without linking it.
vet: ## type-check all code, tests included
	$(GO) vet -tags integration ./...
	$(GO) list -export -tags demo ./cmd/isthmus >/dev/null

SCHEMAS := gossip/wire/wire.proto tunnel/wire/tunnel.proto tunnel/relay/wire/relay.proto

# What a new reader opens first. test/tools/dense checks these files whole, and others where they have changed.
CORE_PACKAGES := plugin/isthmus $(addprefix routing/,answer locality probe route serving virtual) $(addprefix pkg/,atomicfile limit suggest) \
  internal/watcher internal/watcher/monitor tunnel \
  $(addprefix tunnel/,accesslog account link proxy relay requests)
# With all their subdirectories.
CORE_TREES := discovery gossip
CORE_FILES = $(filter-out %_test.go %.pb.go,$(wildcard $(CORE_PACKAGES:%=%/*.go)) $(shell git ls-files $(CORE_TREES:%='%/*.go')))

# The linter yields to tests that run beside it.
lint: | $(LINT) $(BUF) $(ACTIONLINT) $(PREVIOUS) ## run linters; check formatting and the wire schema
	GOGC=400 GOMEMLIMIT=6GiB nice -n 19 test/tools/lint $(LINT)
	@out=$$($(GO) run $(GOFUMPT) -l $$(git ls-files '*.go') | grep -v '\.pb\.go$$' || true); \
	  if [ -n "$$out" ]; then echo "gofumpt: run make fmt for:" $$out >&2; exit 1; fi
	$(GO) run ./test/tools/dense $(notdir $(PREVIOUS))
	@$(GO) run ./test/tools/dense $$(git hash-object -t tree /dev/null) $(CORE_FILES)
	$(ACTIONLINT) .github/workflows/*.yaml
	$(BUF) lint
	@set -ex; for schema in $(SCHEMAS); do \
	  $(BUF) breaking $${schema%/*} --against $$(dirname $$(find $(PREVIOUS)/ -name $${schema##*/})); done

fmt: ## format the sources
	$(GO) run $(GOFUMPT) -w $$(git ls-files '*.go' | grep -v '\.pb\.go$$')

generate: | $(BUF) ## generate the wire code, the chart's schema and the references
	$(BUF) generate
	$(GO) test -count=1 -run TestSchema ./internal/config -write
	$(GO) test -count=1 -run TestCLIReference ./cmd/isthmus -write
	$(GO) test -count=1 ./test/repo/reference -write

screenshot: $(DEMO) tools ## update the picture of the web UI in the README
	cd test/integration/ui && ISTHMUS_BIN=$(CURDIR)/$(DEMO) ISTHMUS_PICTURE=$(CURDIR)/docs/map.png $(GO) test -count=1 -run Screenshot .

##@ Further tests that CI runs

# The product's packages whose code or tests have a goroutine, a channel, a lock or an atomic.
CONCURRENT_PACKAGES = $(SLOW_PACKAGES) $(sort $(dir $(shell grep -rlE \
  --include='*.go' '(^|[{;])\s*go \w|\bchan\b|<-|["/]sync["/]|AfterFunc|\.Go\b' \
  $(addprefix ./,cmd internal plugin tunnel failover publish routing gossip discovery pkg))))
RACE_LENGTH := -short

# Exempt no package with -race=false: the detector would miss its allocations, and report reused memory as a race.
RACE_FLAGS := -race -gcflags=all=-dwarf=false

# The race detector needs no parallel threads, and with them Go 1.26 occasionally crashes when timers of a synctest
# bubble expire together. By default it also delays each exit by a second. The linker takes less processor time with one thread.
race: ## run the unit tests of concurrent code under the race detector, without the long ones
	@CGO_ENABLED=1 GOMAXPROCS=1 GORACE=atexit_sleep_ms=0 $(GOTEST) $(RACE_LENGTH) $(RACE_FLAGS) -cpu 1 -p 4 -parallel 4 $(CONCURRENT_PACKAGES)

$(PREVIOUS):
	@git cat-file -e '$(@F)^{commit}' 2>/dev/null || git fetch -q --depth 1 origin $(@F) || { \
	  echo "make: the previous release, commit $(@F), is not in this clone: run git fetch --unshallow" >&2; exit 2; }
	@rm -rf $@.new && mkdir -p $@.new && git archive $(@F) | tar -x -C $@.new && mv $@.new $@

$(PREVIOUS)/bin/isthmus: | $(PREVIOUS)
	mkdir -p $(@D) && cd $| && $(LINK_ONCE) ./cmd/isthmus bin/isthmus

previous: $(PREVIOUS)/bin/isthmus

KUBE := $(BUILD)/kube
PROGRAMS := ISTHMUS_KUBE=$(CURDIR)/$(KUBE) ISTHMUS_COREDNS=$(CURDIR)/$(BUILD)/coredns \
  ISTHMUS_CERT_MANAGER=$(CURDIR)/$(BUILD)/certmanager ISTHMUS_DEPLOY_TOOLS=$(CURDIR)/$(TOOLS) $(PREVIOUS_ENV)

# KUBECONFIGS=a:b tests existing clusters, and needs IMAGES. See test/clusters/README.md.
CLUSTERS := ISTHMUS_BIN=$(CURDIR)/$(BUILD)/isthmus ISTHMUS_RIG=$(RIG) ISTHMUS_COREDNS=$(CURDIR)/$(BUILD)/coredns ISTHMUS_TRAEFIK=$(TRAEFIK)/bin/traefik \
  ISTHMUS_ARGOCD=$(ARGOCD) ISTHMUS_MONGODB=$(MONGODB) ISTHMUS_POSTGRESQL=$(POSTGRESQL) ISTHMUS_RECIPES=$(RECIPES) $(PREVIOUS_ENV) \
  ISTHMUS_CERT_MANAGER=$(CURDIR)/$(BUILD)/certmanager ISTHMUS_DEPLOY_TOOLS=$(CURDIR)/$(TOOLS) ISTHMUS_OLDEST_KUBE=$(OLDEST_KUBE) \
  ISTHMUS_LOGS=$(CURDIR)/$(BUILD)/logs ISTHMUS_KUBECONFIGS=$(KUBECONFIGS) ISTHMUS_IMAGES="$(IMAGES)"

page: $(DEMO) $(AXE) tools ## test the web UI in a real browser; ISTHMUS_SCREENSHOTS=DIR keeps pictures
	cd test/integration/ui && ISTHMUS_BIN=$(CURDIR)/$(DEMO) ISTHMUS_AXE=$(CURDIR)/$(AXE) $(GO) test -count=1 -v .

integration: copy tools kube coredns certmanager deploy-tools previous ## test whole processes, with real API servers, the previous release and resolvers
	@$(PROGRAMS) ISTHMUS_BIN=$(CURDIR)/$(BUILD)/isthmus $(GOTEST) -tags integration -count=1 -p 3 -timeout 40m \
	  -run '^($(INTEGRATION_TESTS))$$' $(INTEGRATION_PACKAGES)

e2e-packages: integration page

# CONTRIBUTING.md says which code each group covers.
GROUP_traffic := TunnelFailover|Recipes|ClientIdentity|OutsideHosts|Security
GROUP_names   := OrdinaryNames
GROUP_routed  := RoutedServices|RoutingGuides
GROUP_istio   := Subsets
GROUP_nodes   := NodesAndControlPlane
GROUP_install := GatewayGuide|Tutorial|FailoverGuide|ChangeGuides|FirstDay|Bystander|ManagedPlatforms
GROUP_guides  := ConnectGuides|ServiceGuides|DNSGuides|FleetGuide
GROUP_fleet   := Connect|FleetFromGit|ArgoCD|HelmInstallation
GROUP_replace := ReplaceCluster|BackupAndRestore|RotationToP384
GROUP_private := PrivateClusters|PrivatePath
GROUP_upgrade := UpgradeUnderLoad|HelmUpgradeUnderLoad|PerRequest
GROUP_families := IPFamilies
GROUP_nodeports := NodePorts
GROUP_faults  := Clusters
CLUSTER_GROUPS := $(patsubst GROUP_%,%,$(sort $(filter GROUP_%,$(.VARIABLES))))
SELECTED_GROUPS := $(if $(filter command line,$(origin GROUP)),$(GROUP),$(CLUSTER_GROUPS))

# smoke runs all tests of test/clusters that no other target runs, so that a new test is not forgotten.
GROUPED_TESTS := $(shell echo '$(foreach group,$(CLUSTER_GROUPS),$(GROUP_$(group)))' | tr ' ' '|')

smoke: copy tools rig coredns ## on two clusters, run the README's quick start with its failover, test NetworkPolicies, and crash a service
	$(CLUSTERS) $(GO) test -count=1 -v -timeout 10m -skip '^Test($(GROUPED_TESTS)|GameDay|MongoDB)$$' ./test/clusters/

##@ Long tests, for changes to what they cover

ifneq ($(filter-out $(CLUSTER_GROUPS),$(or $(SELECTED_GROUPS),none)),)
$(error GROUP=$(GROUP): want one or more of $(CLUSTER_GROUPS))
endif

# Each group has a rig of its own. Two run in parallel if each gets two CPUs: with fewer,
# connections are lost whenever many Pods start.
clusters: copy $(if $(KUBECONFIGS),,tools rig oldest-kube coredns traefik postgresql recipes argocd certmanager deploy-tools previous) ## run the tests on full Kubernetes clusters; GROUP=NAME runs one group
	+$(MAKE) --keep-going $$([ -n '$(KUBECONFIGS)' ] || [ $$(getconf _NPROCESSORS_ONLN) -lt 4 ] || echo -j2 --output-sync=target) $(SELECTED_GROUPS:%=clusters-%)

clusters-%:
	@mkdir -p $(RIG)-$* && ln -sfn $(RIG)/build $(RIG)-$*/build
	$(CLUSTERS) ISTHMUS_RIG=$(RIG)-$* $(GO) test -count=1 -v -timeout 90m -run '^Test($(GROUP_$*))$$' ./test/clusters/

gameday: copy tools rig coredns traefik ## measure failover for each fault and kind of name; ROW=Crash runs one row
	$(CLUSTERS) $(GO) test -count=1 -v -timeout 60m -run '^TestGameDay$$/^$(or $(ROW),.*)$$' ./test/clusters/

published: copy tools previous ## test published host names through Unbound and BIND, with outages behind nginx, Zonemaster and Pebble: 5 minutes
	ISTHMUS_SOAK=1 $(PREVIOUS_ENV) ISTHMUS_BIN=$(CURDIR)/$(BUILD)/isthmus $(GO) test -count=1 -v -timeout 15m ./test/long/published/

e2e: $(if $(KUBECONFIGS),,integration page platforms smoke) clusters ## run integration, page, platforms, smoke and clusters

API_SERVER_PACKAGES = $(sort $(dir $(abspath $(shell grep -lE 'kubetest\.|^package kubetest' $(INTEGRATION_FILES)))))

newest-kubernetes: newest-kube ## run the integration tests that use an API server against the newest Kubernetes
	$(BUILD)/newest/kube kube-apiserver --version
	+$(MAKE) integration KUBE=$(BUILD)/newest/kube INTEGRATION_PACKAGES='$(API_SERVER_PACKAGES)'

coredns-versions: copy ## build the plugin into the oldest and the newest CoreDNS of the manual, with all their plugins
	ISTHMUS_SOAK=1 ISTHMUS_BIN=$(CURDIR)/$(BUILD)/isthmus $(GO) test -count=1 -v -timeout 1h ./test/integration/stock/

churn: copy tools ## check that ever-new names and clusters leave nothing behind: 40 minutes
	ISTHMUS_SOAK=1 ISTHMUS_BIN=$(CURDIR)/$(BUILD)/isthmus $(GO) test -count=1 -v -timeout 1h ./test/long/churn/

# Each has its own module, because they need different versions of client-go.
platforms: copy kube ## test against the code of AWS's controllers, and the schemas of Argo CD and Flux
	cd test/long/platforms && $(PROGRAMS) ISTHMUS_BIN=$(CURDIR)/$(BUILD)/isthmus $(GOTEST) -count=1 .
	cd test/long/platforms/ekspolicy && $(GOTEST) -count=1 .

# The other tests have no full length: make clusters runs them.
e2e-faults: copy $(if $(KUBECONFIGS),,tools rig coredns traefik mongodb certmanager deploy-tools previous) ## inject all faults into three clusters, at full length: 60 minutes, 5 GiB
	ISTHMUS_FAULTS=full ISTHMUS_CLUSTERS=3 $(CLUSTERS) $(GO) test -count=1 -v -timeout 2h -run '^Test(Clusters|Connect|MongoDB)$$' ./test/clusters/

# Each part is a nightly job, which has 6 hours and 16 GiB. Seeds and figures go to standard output.
SOAK := soak-laws soak-sim soak-processes

soak: $(SOAK) ## run the following three, which takes some hours

soak-laws: ## run the property tests at full length
	ISTHMUS_SCHEDULES=10000 $(GO) test -count=1 -run Laws -v -timeout 2h ./gossip/replica/
	$(GOTEST) -count=1 -run LostClusters -timeout 1h ./plugin/isthmus/ -fleets 1000
	$(GOTEST) -count=1 -run OrdinaryDays -timeout 1h ./plugin/isthmus/ -days 1000
	$(GOTEST) -count=1 -run LargeService -timeout 1h ./plugin/isthmus/ -large 2000
	ISTHMUS_SOAK=1 $(GO) test -count=1 -run Laws -v ./publish/authority/

# 500 clusters need 16 GiB for themselves: test/long/sim/README.md has that command.
soak-sim: ## simulate up to 300 clusters, and write tables and plots to build/sim
	GOMEMLIMIT=12GiB ISTHMUS_SOAK=1 $(GO) test -count=1 -run Soak -v -timeout 5h ./test/long/sim/ -sim.clusters 10,30,100,300

soak-processes: build kube tools ## run the crash, reload, relay, browser, Knot and virtual IP tests at full length
	ISTHMUS_SOAK=1 ISTHMUS_KUBE=$(CURDIR)/$(BUILD)/kube ISTHMUS_BIN=$(CURDIR)/$(BIN) $(GO) test -count=1 -v -timeout 2h ./test/integration/crash/
	ISTHMUS_SOAK=1 ISTHMUS_BIN=$(CURDIR)/$(BIN) $(GO) test -count=1 -v -timeout 1h ./test/integration/reload/
	ISTHMUS_SOAK=1 ISTHMUS_BIN=$(CURDIR)/$(BIN) $(GO) test -count=1 -v -run RelayFails ./test/integration/private/
	ISTHMUS_SOAK=1 ISTHMUS_FULL_SIZE=1 $(MAKE) page
	ISTHMUS_SOAK=1 ISTHMUS_BIN=$(CURDIR)/$(BIN) $(GO) test -count=1 -run Differential -v -timeout 1h ./test/integration/conform/
	ISTHMUS_SOAK=1 ISTHMUS_FULL_SIZE=1 ISTHMUS_KUBE=$(CURDIR)/$(BUILD)/kube ISTHMUS_BIN=$(CURDIR)/$(BIN) $(GO) test -count=1 -run ManyVirtualIPs -v ./test/integration/e2e/

SEEDS ?= 10000

stress: ## simulate the tunnel under random clients and faults for SEEDS (10000) seeds, and partial failures: 35 minutes
	GOGC=400 $(GO) test -count=1 -timeout 3h ./test/long/stress/ -seeds $(SEEDS) -partial-seeds 32

# The code that decides whether a cluster gets traffic, and in which order.
MUTATED ?= discovery/liveness discovery/pathhealth routing/route routing/serving \
  $(patsubst %,routing/probe/%.go,target_probe states sample order interruption) \
  $(patsubst %,routing/locality/%.go,candidate decision eligibility shares spill distribute tiers band pick verdict reason text) \
  $(patsubst %,routing/answer/%.go,decision latency plan port tunnel_exports)

mutate: ## check that the rules of health and selection have tests in their own packages; MUTATED=DIR or FILE selects other code
	GOGC=400 $(GO) run ./test/tools/mutate $(MUTATED)

# Two packages at once. Status 255 stops xargs.
fuzz: ## fuzz each decoder for FUZZTIME (30s); FUZZ_COVER=module compiles less, for short runs
	@grep -r --include='*_test.go' '^func Fuzz' $(filter-out $(BUILD)/,$(wildcard */)) | grep -v 'func FuzzServer(' \
	  | sed 's|/[^/]*:func .*||' | sort -u | GO=$(GO) xargs -P 2 -n 1 sh -c 'test/tools/fuzz $(FUZZTIME) $$0 || exit 255'

# Fuzzes the whole server over its sockets, which is slower than fuzzing a decoder.
fuzz-server: ## fuzz a whole DNS server with raw packets for SERVER_FUZZTIME (5m)
	GO=$(GO) test/tools/fuzz $(SERVER_FUZZTIME) internal/agent

# The modules in test/tools are left out, because they build servers for tests that need Linux.
vet-macos: ## type-check the product and all tests for macOS, which compiles everything again
	@set -ex; for module in . test/integration/ui test/long/platforms test/long/platforms/ekspolicy; do \
	  GOOS=darwin GOARCH=arm64 $(GO) -C $$module vet -tags integration ./...; done

# Each shell word is the arguments of one make, and one job of the nightly workflow. There, test runs in its short form
# without inlining, as in a new clone.
NIGHTLY := test vuln vet-macos prerelease platforms newest-kubernetes coredns-versions published churn 'fuzz fuzz-server' \
  mutate stress $(SOAK) gameday e2e-faults $(foreach group,$(CLUSTER_GROUPS),'clusters GROUP=$(group)')

nightly: ## run the targets of the nightly workflow in turn, until one fails
	+@for targets in $(NIGHTLY); do $(MAKE) $$targets || exit; done

nightly-targets: ## list those targets, which the workflow reads
	@printf '%s\n' $(NIGHTLY)

##@ Benchmarks

bench: ## benchmark the table, the replica and the answer path
	$(GO) test -run '^$$' -bench . -benchmem ./discovery/ ./routing/virtual/ ./gossip/replica/... ./plugin/...

bench-cost: build kube coredns previous ## time idleness, changes, commands, routes and queries beside the previous release; SIZES and PARTS select some
	$(PROGRAMS) ISTHMUS_BIN=$(CURDIR)/$(BIN) $(GO) test -count=1 -run '^$$' -bench . -benchtime 1x -timeout 1h ./test/long/cost/ \
	  $(SIZES:%=-sizes %) $(PARTS:%=-parts %)

bench-propagation: build kube ## measure how long a change takes to reach a remote cluster, for each source
	ISTHMUS_BIN=$(CURDIR)/$(BIN) $(GO) test -count=1 -run '^$$' -bench Propagation -benchtime 1x ./test/long/propagation/
	ISTHMUS_KUBE=$(CURDIR)/$(BUILD)/kube ISTHMUS_BIN=$(CURDIR)/$(BIN) $(GO) test -tags integration -count=1 -p 1 -run '^$$' \
	  -bench 'FastestChange|Latency|ThousandsAtOnce|ManyVirtualIPs' -benchtime 1x \
	  ./discovery/manifest/ ./discovery/kube/ ./test/integration/e2e/

bench-dns: build tools ## compare CPU per query with Knot and CoreDNS's hosts plugin
	ISTHMUS_BIN=$(CURDIR)/$(BIN) $(GO) test -count=1 -run '^$$' -bench 'Chart|DNSPerf' -benchtime 1x -timeout 30m ./test/long/dnsperf/

bench-published: build tools ## compare the name server for published hosts with Knot and gdnsd, and measure its memory
	ISTHMUS_BIN=$(CURDIR)/$(BIN) $(GO) test -count=1 -run '^$$' -bench Publish -benchtime 1x -timeout 20m ./test/long/dnsperf/

bench-tunnel: build tools ## compare the tunnel with HAProxy
	ISTHMUS_BIN=$(CURDIR)/$(BIN) $(GO) test -count=1 -run '^$$' -bench 'Tunnel|Identity' -benchtime 1x -timeout 20m ./test/long/tunnel/

bench-scale: build kube tools ## measure memory and sync time with up to 1,000 clusters, and health checks beside HAProxy; needs root
	ISTHMUS_BIN=$(CURDIR)/$(BIN) $(GO) test -count=1 -run '^$$' -bench Checks -benchtime 1x -timeout 40m ./test/long/scale/ -namespace
	ISTHMUS_KUBE=$(CURDIR)/$(BUILD)/kube ISTHMUS_BIN=$(CURDIR)/$(BIN) $(GO) test -count=1 -run '^$$' -bench Scale -benchtime 1x -timeout 40m ./test/long/scale/

##@ Release

prerelease: tools ## run race, integration and page with the long tests and full sizes that CI leaves out
	+$(MAKE) race RACE_LENGTH=
	+ISTHMUS_FULL_SIZE=1 $(MAKE) integration page

vuln: ## check for known vulnerabilities (needs the network)
	$(GO) run $(VULN) ./...

# Where the image will be pushed. The binary and the chart default to it.
IMAGE ?= ghcr.io/isthmus-dns/isthmus

release: ## make archives, image, chart, SBOM, notes and checksums of the tagged commit in dist/
	$(GO) run ./deploy/release -image $(IMAGE)

publish: | $(HELM) ## make a release of the tagged commit, sign it and upload it; needs cosign 3, skopeo and gh, logged in
	PATH="$(abspath $(dir $(HELM))):$$PATH" $(GO) run ./deploy/release -image $(IMAGE) -publish

COMMIT ?= HEAD

baseline: ## make COMMIT (HEAD) the previous release of the compatibility checks, and list its names
	@commit=$$(git rev-parse --verify -q '$(COMMIT)^{commit}') || { echo "make: COMMIT=$(COMMIT) is not a commit of this clone" >&2; exit 2; }; \
	  sed -i "1s/.*/commit $$commit/" test/repo/release/previous.txt
	+$(MAKE) previous-names

previous-names: previous
	$(PREVIOUS_ENV) $(GO) test -tags integration -count=1 -run TestListOfNames ./test/repo/release -write
