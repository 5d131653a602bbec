# Installs the programs that tests and linters need. The Makefile includes this file, and each of its targets depends on
# those that it needs.

.PHONY: tools kube newest-kube coredns certmanager deploy-tools rig oldest-kube traefik mongodb postgresql recipes argocd

# Tool versions are pinned here, outside go.mod.
LINT     := $(BUILD)/tools/lint-2.16.0/bin/golangci-lint
BUF      := $(BUILD)/tools/buf-1.66.0/bin/buf
HELM     := $(BUILD)/tools/helm-3.19.0/bin/helm
HELM4    := $(BUILD)/tools/helm-4.2.0/bin/helm
# The version that is built into kubectl 1.36.
KUSTOMIZE := $(BUILD)/tools/kustomize-5.8.1/bin/kustomize
ACTIONLINT := $(BUILD)/tools/actionlint-1.7.12/bin/actionlint
GOFUMPT  := mvdan.cc/gofumpt@v0.12.0
VULN     := golang.org/x/vuln/cmd/govulncheck@v1.11.0

# $(LINK_ONCE) PACKAGE FILE builds a program that rarely changes. Unlike go build, go run keeps the executable in Go's cache, so a fresh
# clone does not link it again.
LINK_ONCE := $(GO) run -exec 'install -C'

$(BUILD)/tools/lint-%/bin/golangci-lint:
	GO=$(GO) test/tools/tool $(@D)/.. golangci-lint github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v$*
$(BUILD)/tools/actionlint-%/bin/actionlint:
	GO=$(GO) test/tools/tool $(@D)/.. actionlint github.com/rhysd/actionlint/cmd/actionlint@v$*
$(BUILD)/tools/buf-%/bin/buf:
	GO=$(GO) test/tools/tool $(@D)/.. buf github.com/bufbuild/buf/cmd/buf@v$*
$(BUILD)/tools/helm-%/bin/helm:
	GO=$(GO) test/tools/tool $(@D)/.. kubernetes-helm helm.sh/helm/v$(firstword $(subst ., ,$*))/cmd/helm@v$*
$(BUILD)/tools/kustomize-%/bin/kustomize:
	GO=$(GO) test/tools/tool $(@D)/.. kustomize sigs.k8s.io/kustomize/kustomize/v5@v$*

# Install the API server that tests use, in build/kube.
# A real kube-apiserver and etcd. With micromamba they are installed; without it, Kubernetes is
# compiled, which takes five minutes the first time.
kube:
	test/tools/kube/install $(BUILD) kube-apiserver kubectl

# The newest Kubernetes that this Go version can build, in build/newest/kube.
newest-kube:
	GOFLAGS="$$GOFLAGS -modfile=newest.mod" test/tools/kube/install $(BUILD)/newest kube-apiserver kubectl

# Build the CoreDNS of several versions of Kubernetes.
# Third-party binaries in the versions that users run. Each has its own module, which keeps
# the main go.mod small, and takes a minute to build with an empty cache.
coredns:
	@mkdir -p $(BUILD)/coredns
	@set -ex; cd test/tools/coredns; for file in [0-9]*.mod; do \
	  $(LINK_ONCE) -modfile=$$file . $(CURDIR)/$(BUILD)/coredns/$${file%.mod}; done

# Build cert-manager's controller.
certmanager:
	mkdir -p $(BUILD) && cd test/tools/certmanager && $(LINK_ONCE) . $(CURDIR)/$(BUILD)/certmanager

# The tests of deploy/ validate the manifests against these CRDs.
CERT_MANAGER := github.com/cert-manager/cert-manager@v1.21.4
ISTIO        := istio.io/api@v1.32.2
PROMETHEUS   := github.com/prometheus-operator/prometheus-operator@v0.96.0
TOOLS        := $(BUILD)/deploy

# The tests of the preflight use these CRDs, as MODULE:FILE.
OTHER_CRDS := github.com/argoproj/argo-rollouts@v1.11.0:manifests/crds/rollout-crd.yaml \
  github.com/cilium/cilium@v1.20.6:pkg/k8s/apis/cilium.io/client/crds/v2/ciliumnetworkpolicies.yaml \
  github.com/fluxcd/flagger@v1.45.0:artifacts/flagger/crd.yaml \
  sigs.k8s.io/aws-load-balancer-controller/v3@v3.8.0:config/crd/bases/elbv2.k8s.aws_targetgroupbindings.yaml

# Install helm and kustomize, fetch CRDs, for the tests of deploy/.
deploy-tools: | $(HELM) $(HELM4) $(KUSTOMIZE)
	@mkdir -p $(TOOLS)/crds $(TOOLS)/other-crds
	ln -sf $(abspath $(HELM) $(KUSTOMIZE)) $(TOOLS)/
	ln -sf $(abspath $(HELM4)) $(TOOLS)/helm4
	@dir() { $(GO) mod download -json $$1 | sed -n 's/.*"Dir": "\(.*\)".*/\1/p'; }; set -e; \
	for kind in issuers clusterissuers certificates certificaterequests; do install -m 644 "$$(dir $(CERT_MANAGER))/deploy/crds/cert-manager.io_$$kind.yaml" $(TOOLS)/crds/; done; \
	for kind in servicemonitors prometheusrules; do install -m 644 "$$(dir $(PROMETHEUS))/example/prometheus-operator-crd/monitoring.coreos.com_$$kind.yaml" $(TOOLS)/crds/; done; \
	for kind in gateways httproutes; do install -m 644 "$$(dir sigs.k8s.io/gateway-api)/config/crd/standard/gateway.networking.k8s.io_$$kind.yaml" $(TOOLS)/crds/; done; \
	for crd in $(OTHER_CRDS); do install -m 644 "$$(dir $${crd%:*})/$${crd#*:}" $(TOOLS)/other-crds/; done; \
	install -m 644 "$$(dir $(ISTIO))/kubernetes/customresourcedefinitions.gen.yaml" $(TOOLS)/crds/istio.yaml

# Axe checks the accessibility of the web UI.
AXE := $(BUILD)/axe.min.js

$(AXE): | tools
	@mkdir -p $(BUILD)
	cd $(BUILD) && tar -xzOf "$$(npm pack --silent axe-core@4.14.2)" package/axe.min.js >$(@F).new
	@mv $@.new $@

# Whole clusters on one machine. Without micromamba, this compiles Kubernetes for 18 minutes
# the first time.
RIG := $(CURDIR)/$(BUILD)/rig

# Build the binaries of test/tools/rig (Linux, root).
rig:
	@if [ "$$(uname)" != Linux ] || [ "$$(id -u)" != 0 ]; then \
	  echo "make: no clusters without Linux and root; test/clusters is skipped" >&2; exit 0; fi; \
	set -x; RIG_DIR=$(RIG) sh test/tools/rig/rig build

# The oldest Kubernetes that the chart accepts and conda-forge has, for these clusters.
OLDEST_KUBE := v1.29.4

oldest-kube: rig
	@if ! command -v micromamba >/dev/null || ! test -x $(RIG)/build/rig; then \
	  echo "make: no Kubernetes $(OLDEST_KUBE) without the rig and micromamba; its tests use the default version" >&2; exit 0; fi; \
	set -x; RIG_DIR=$(RIG) sh test/tools/rig/rig build $(OLDEST_KUBE)

# An implementation of the Gateway API for these clusters.
TRAEFIK := $(CURDIR)/$(BUILD)/traefik

traefik:
	@if ! command -v micromamba >/dev/null; then \
	  echo "make: no Traefik without micromamba (https://mamba.readthedocs.io); its tests are skipped" >&2; exit 0; fi; \
	test -x $(TRAEFIK)/bin/traefik || { set -x; micromamba create -y -q -p $(TRAEFIK) -c conda-forge traefik=3.7; }

# Argo CD's CLI contains all its controllers.
ARGOCD := $(CURDIR)/$(BUILD)/argocd

argocd:
	@if ! command -v micromamba >/dev/null; then \
	  echo "make: no Argo CD without micromamba (https://mamba.readthedocs.io); its test is skipped" >&2; exit 0; fi; \
	test -x $(ARGOCD)/bin/argocd || { set -x; micromamba create -y -q -p $(ARGOCD) -c conda-forge argocd-cli=3.4 redis-server=8.8; }

# A database whose replica set spans these clusters.
MONGODB := $(CURDIR)/$(BUILD)/mongodb

mongodb:
	@if ! command -v micromamba >/dev/null; then \
	  echo "make: no MongoDB without micromamba (https://mamba.readthedocs.io); its test is skipped" >&2; exit 0; fi; \
	test -x $(MONGODB)/bin/mongod || { set -x; micromamba create -y -q -p $(MONGODB) -c conda-forge mongodb=8.3 pymongo=4; }

# Its client fails over between two hosts.
POSTGRESQL := $(CURDIR)/$(BUILD)/postgresql

postgresql:
	@if ! command -v micromamba >/dev/null; then \
	  echo "make: no PostgreSQL without micromamba (https://mamba.readthedocs.io); its test is skipped" >&2; exit 0; fi; \
	test -x $(POSTGRESQL)/bin/postgres || { set -x; micromamba create -y -q -p $(POSTGRESQL) -c conda-forge postgresql=18; }

# The servers of docs/recipes.md, and Vault for deploy/examples/fleet.
RECIPES := $(CURDIR)/$(BUILD)/recipes

recipes:
	@if ! command -v micromamba >/dev/null; then \
	  echo "make: no MySQL, Redis and Vault without micromamba (https://mamba.readthedocs.io); their tests are skipped" >&2; exit 0; fi; \
	test -x $(RECIPES)/bin/vault || { set -x; micromamba create -y -q -p $(RECIPES) -c conda-forge mysql-server=9.6 mysql-client=9.6 redis-server=8.8 vault=2.0; }

# Install the Debian packages that tests and benchmarks need.
# dig for manual queries, dnsperf and h2load for benchmarks, a C compiler for the race detector, a name
# server and a proxy for comparison, stub resolvers, Prometheus for the alerts and the recipes, a browser for
# the web UI, and a proxy and a packet capture for private clusters, and resolvers, an ingress, a zone checker and a CA for
# published hosts, skopeo for the upload of a release, and jq for the manual's commands.
tools:
	@missing=; command -v dig >/dev/null || missing="$$missing bind9-dnsutils"; \
	command -v dnsperf >/dev/null || missing="$$missing dnsperf"; \
	command -v gcc >/dev/null || missing="$$missing gcc libc6-dev"; \
	command -v knotd >/dev/null || missing="$$missing knot"; \
	command -v unbound >/dev/null || missing="$$missing unbound"; \
	command -v named >/dev/null || missing="$$missing bind9"; \
	command -v gdnsd >/dev/null || missing="$$missing gdnsd"; \
	command -v zonemaster-cli >/dev/null || missing="$$missing zonemaster-cli"; \
	command -v pebble >/dev/null || missing="$$missing pebble"; \
	command -v nginx >/dev/null || missing="$$missing nginx"; \
	command -v haproxy >/dev/null || missing="$$missing haproxy"; \
	command -v h2load >/dev/null || missing="$$missing nghttp2-client"; \
	command -v kdig >/dev/null || missing="$$missing knot-dnsutils"; \
	command -v musl-gcc >/dev/null || missing="$$missing musl-tools"; \
	command -v node >/dev/null || missing="$$missing nodejs"; \
	command -v npm >/dev/null || missing="$$missing npm"; \
	command -v ip >/dev/null || missing="$$missing iproute2"; \
	command -v nft >/dev/null || missing="$$missing nftables"; \
	command -v curl >/dev/null || missing="$$missing curl ca-certificates"; \
	command -v promtool >/dev/null || missing="$$missing prometheus"; \
	command -v squid >/dev/null || missing="$$missing squid"; \
	command -v tcpdump >/dev/null || missing="$$missing tcpdump"; \
	command -v systemd-analyze >/dev/null || missing="$$missing systemd"; \
	command -v skopeo >/dev/null || missing="$$missing skopeo"; \
	command -v jq >/dev/null || missing="$$missing jq"; \
	command -v openssl >/dev/null || missing="$$missing openssl"; \
	{ command -v chromium-headless-shell || command -v google-chrome; } >/dev/null || missing="$$missing chromium-headless-shell"; \
	if [ -n "$$missing" ]; then \
	  if command -v apt-get >/dev/null; then test/tools/apt-install $$missing; \
	  else echo "make: install the equivalents of these Debian packages:$$missing" >&2; exit 2; fi; fi
