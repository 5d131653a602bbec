{{- /*
isthmus.checkWatcher fails for a watcher.yaml that the watcher would refuse, so that users of GitOps learn it before a rollout. The
schema has the names, types and ranges. Rarer errors are left to the watcher, such as malformed IPv6 addresses and duplicate rules.
TestChartAgreesWithWatcher keeps both in step.
*/ -}}
{{- define "isthmus.checkWatcher" -}}
{{- $label := "[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?" }}{{ $value := "[A-Za-z0-9]([-\\w.]{0,61}[A-Za-z0-9])?" }}
{{- $octet := "(25[0-5]|(2[0-4]|1\\d|[1-9])?\\d)" }}{{ $ipv4 := printf "(%s\\.){3}%[1]s" $octet }}{{ $ipv6 := "[[:xdigit:]]*:[[:xdigit:]:.]+" }}
{{- $name := printf "(%s\\.)*%[1]s" $label }}{{ $host := printf "(%s\\.)*([-a-z0-9]*[a-z]|[a-z0-9][-a-z0-9]*[-a-z][0-9]+|[a-z][0-9]+)\\.?" $label }}
{{- $port := "0*([1-9]\\d{0,3}|[1-5]\\d{4}|6[0-4]\\d{3}|65[0-4]\\d\\d|655[0-2]\\d|6553[0-5])" }}
{{- $address := dict "form" (printf "(%s|%s)(:%s)?|\\[[^]]+\\]:%[3]s" $ipv4 $host $port) "want" "HOST:PORT, such as east.example.net:7946 or [2001:db8::7]:7946" }}
{{- $cidr := dict "form" (printf "%s/(3[0-2]|[12]?\\d)|%s/(12[0-8]|1[01]\\d|[1-9]?\\d)" $ipv4 $ipv6) "want" "a CIDR, such as 198.51.100.0/24" }}
{{- $cluster := dict "form" $label "want" "a lower-case DNS label" }}
{{- $word := dict "form" $value "want" "letters, digits and inner '-', '_' or '.'" }}
{{- $object := dict "form" (printf "%s/%s\\.?" $label $name) "want" "NAMESPACE/NAME" }}
{{- $pattern := dict "form" "[-a-z0-9*]{1,63}" "want" "a lower-case name, where * matches any characters" }}
{{- $services := dict "form" (printf "%s/%[1]s" (replace "0-9" "0-9*" $label)) "want" "NAMESPACE/NAME, where * matches any characters" }}
{{- $locality := dict "form" (printf "%s(/%[1]s){0,2}" $value) "want" "region[/zone[/subzone]], such as us-west1/us-west1-a" }}
{{- $domain := dict "form" (trimSuffix "\\.?" $host) "want" "a lower-case name without a final dot, such as apps.example.com" }}
{{- $c := include "isthmus.watcherConfig" . | fromYaml }}
{{- $forms := dict
  "uid" $word
  "network" $word
  "locality" $locality
  "gossip.advertise" $address
  "gossip.join" $address
  "tunnel.advertise" $address
  "tunnel.nodeCIDRs" $cidr
  "via" (dict "form" (printf "%s(=(%s|\\[[^]]+\\]):%s)?" $label $name $port) "want" "CLUSTER or CLUSTER=HOST:PORT, such as hub=hub.example.net:443")
  "gateways.name" $cluster
  "gateways.zone" $word
  "gateways.addresses" (dict "form" (printf "%s|%s" $ipv4 $ipv6) "want" "an IP address without a port")
  "gateways.hostname" (dict "form" $host "want" "a lower-case host name")
  "gateways.service" $object
  "gateways.ingress" $object
  "gateways.gateway" $object
  "expose.gateway" $object
  "expose.loadBalancer.sourceRanges" $cidr
  "expose.loadBalancer.class" (dict "form" (printf "(?i)(%s/)?%s" $name $value) "want" "a name such as example.com/internal")
  "source.kubernetes.zones" (dict "form" (printf "(?i)%s\\.?" $name) "want" "DNS names in agent.zones")
  "revoked.cluster" $cluster
  "revoked.issuedBefore" (dict "form" "\\d{4}-\\d\\d-\\d\\dT\\d\\d?:\\d\\d:\\d\\d([.,]\\d+)?(Z|[-+]\\d\\d:\\d\\d)" "want" "a time such as 2026-01-31T12:00:00Z")
  "revoked.serial" (dict "form" "(?i)\\s*(serial=)?[ :-]*(0x)?[[:xdigit:] :-]+\\s*" "want" "a hexadecimal serial number")
  "security.trustedNamespaces" $cluster
  "import.clusters.allow" $pattern
  "import.clusters.deny" $pattern
  "import.rules.clusters" $pattern
  "import.rules.namespaces" $pattern
  "import.perCluster" $services
  "import.externalServices" $services
  "routing.services.match" $services
  "publish.zones.name" $domain
  "publish.zones.nameServers" $domain
  "publish.zones.hosts.match" (dict "form" (printf "(\\*\\.)?%s" $domain.form) "want" "a name such as shop.apps.example.com or *.apps.example.com")
  "publish.zones.hosts.namespaces" $pattern
  "publish.zones.hosts.clusters" $pattern
  "publish.zones.addressOverrides" $cidr
  "publish.localities.locality" $locality
  "publish.localities.cidrs" $cidr
  "publish.localities.countries" (dict "form" "[A-Z]{2}" "want" "a code of ISO 3166, such as DE")
  "publish.localities.continents" (dict "form" "AF|AN|AS|EU|NA|OC|SA" "want" "AF, AN, AS, EU, NA, OC or SA")
}}
{{- $duration := dict "form" "\\+?((\\d+\\.?\\d*|\\.\\d+)(ns|us|µs|μs|ms|s|m|h))+" "want" "a duration such as 5s or 24h" }}
{{- range list "forget" "security.keepIdentities" "health.interval" "health.timeout" "routing.closeAfter" "routing.outliers.ejection" "routing.services.closeAfter" "routing.services.outliers.ejection" }}
  {{- $_ := set $forms . $duration }}
{{- end }}
{{- range $path, $form := $forms }}{{ include "isthmus.checkForm" (merge (dict "path" $path "rest" (splitList "." $path) "value" $c) $form) }}{{ end }}
{{- include "isthmus.checkDuration" (list "forget" $c.forget "10m" "8760h") }}
{{- include "isthmus.checkDuration" (list "security.keepIdentities" (dig "security" "keepIdentities" "" $c) "10s" "24h") }}
{{- include "isthmus.checkDuration" (list "health.interval" (dig "health" "interval" "" $c) "100ms" "1h") }}
{{- include "isthmus.checkDuration" (list "health.timeout" (dig "health" "timeout" "2s" $c) "1ns" (dig "health" "interval" "5s" $c)) }}
{{- with $c.routing }}
  {{- include "isthmus.checkRouting" (dict "path" "routing" "rules" . "word" $value) }}
  {{- range .services }}
    {{- if not .match }}{{ fail "routing.services: give each a match, such as shop/*" }}{{ end }}
    {{- include "isthmus.checkRouting" (dict "path" "routing.services" "rules" . "word" $value) }}
  {{- end }}
{{- end }}
{{- with $c.import }}{{ include "isthmus.checkImport" (dict "import" . "pattern" $pattern "domain" $name) }}{{ end }}
{{- with $c.publish }}{{ include "isthmus.checkPublish" . }}{{ end }}
{{- with $c.health }}{{ include "isthmus.checkHealth" . }}{{ end }}
{{- if kindIs "map" $c.expose }}{{ with $c.expose.loadBalancer }}{{ include "isthmus.checkSourceRanges" . }}{{ end }}{{ end }}
{{- $published := concat (list $c.gossip.advertise (dig "tunnel" "advertise" "" $c)) ($c.gossip.join | default list) }}
{{- range $c.gateways }}
  {{- $published = concat $published (.addresses | default list) }}
  {{- if ne 1 (len (compact (list .addresses .hostname .service .ingress .gateway))) }}{{ fail "gateways: give each exactly one of addresses, hostname, service, ingress and gateway" }}{{ end }}
{{- end }}
{{- range compact $published }}
  {{- if regexMatch `^(0\.0\.0\.0|\[::\])(:|$)|^::$` . }}{{ fail (printf "%q is not an address that others can connect to: correct it in gossip, tunnel or gateways" .) }}{{ end }}
{{- end }}
{{- range $c.revoked }}
  {{- if or (not .cluster) (eq (empty .issuedBefore) (empty .serial)) }}{{ fail "revoked: give each a cluster, and either issuedBefore or serial" }}{{ end }}
{{- end }}
{{- if and $c.mcs (ne (dig "import" "virtualIPs" "always" $c) "always") }}{{ fail "import.virtualIPs: mcs: true needs always: remove one of them" }}{{ end }}
{{- include "isthmus.checkRelays" $c }}
{{- with dig "proxy" "url" "" $c | regexFind `:\d+/*$` }}
  {{- if not (regexMatch (printf "^:%s/*$" $port) .) }}{{ fail "proxy.url: want a port from 1 to 65535" }}{{ end }}
{{- end }}
{{- end }}

{{- /* Fails unless each string below "value" at the path "rest" has the form. Lists are searched. What may be a password is not quoted. */ -}}
{{- define "isthmus.checkForm" -}}
{{- if kindIs "slice" .value }}
  {{- range .value }}{{ include "isthmus.checkForm" (set (omit $ "value") "value" .) }}{{ end }}
{{- else if kindIs "map" .value }}
  {{- if hasKey .value (first .rest) }}{{ include "isthmus.checkForm" (set (set (omit . "value") "value" (get .value (first .rest))) "rest" (rest .rest)) }}{{ end }}
{{- else if and (not .rest) (kindIs "string" .value) (not (regexMatch (printf "^(%s)$" .form) .value)) }}
  {{- fail (printf "%s: want %s%s" .path .want (ternary "" (printf ", got %.80q" .value) (regexMatch "@|-----BEGIN|LS0tLS1CRUdJTi" .value))) }}
{{- end }}
{{- end }}

{{- /* Takes a field's path, its value, and the least and the most. Templates can compare durations only as times. */ -}}
{{- define "isthmus.checkDuration" -}}
{{- $now := now }}{{ $least := index . 2 }}{{ $most := index . 3 }}
{{- with index . 1 }}
  {{- if or ((dateModify . $now).Before (dateModify $least $now)) ((dateModify . $now).After (dateModify $most $now)) }}
    {{- fail (printf "%s: want a duration from %s to %s, got %s" (first $) $least $most .) }}
  {{- end }}
{{- end }}
{{- end }}

{{- /* Checks the maps, rules and sizes of "import". An empty list is refused where it could mean none or all. */ -}}
{{- define "isthmus.checkImport" -}}
{{- include "isthmus.checkForm" (dict "path" "import.owners" "value" (keys (.import.owners | default dict))
  "form" (print .pattern.form "|" .domain) "want" "namespaces or domains as keys, such as shop-* or shop.example") }}
{{- $lists := dict "clusters.allow" (.import.clusters | default dict).allow }}
{{- range $field, $entries := pick .import "owners" "networks" }}
  {{- range $name, $list := $entries }}
    {{- include "isthmus.checkForm" (merge (dict "path" (print "import." $field) "value" $list) $.pattern) }}
    {{- $_ := set $lists (printf "%s[%.80q]" $field $name) $list }}
  {{- end }}
{{- end }}
{{- range $i, $rule := .import.rules }}
  {{- if not .clusters }}{{ fail `import.rules: give each the clusters that it is for, or clusters: ["*"]` }}{{ end }}
  {{- $_ := set $lists (printf "rules[%d].namespaces" $i) .namespaces }}
  {{- /* Stored data: chart values may have octets for bytes. */}}
  {{- if and .bytes .octets }}{{ fail (printf "import.rules[%d]: octets is another name for bytes: remove it" $i) }}{{ end }}
  {{- range $field, $size := pick . "bytes" "octets" }}
    {{- $text := toJson $size | trimAll `"` }}{{ $unit := regexFind "[KMG]iB$" $text }}{{ $number := trimSuffix $unit $text | atoi }}
    {{- if or (hasPrefix "+" $text) (lt $number 1) (gt $number (get (dict "" 1073741824 "KiB" 1048576 "MiB" 1024 "GiB" 1) $unit)) }}
      {{- fail (printf "import.rules[%d].%s: want a size up to 1GiB in whole bytes, KiB, MiB or GiB, such as 4MiB, got %.80q" $i $field $text) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- range $path, $list := $lists }}
  {{- if eq (toJson $list) "[]" }}{{ fail (printf "import.%s: is empty: give patterns, or remove the field to accept all" $path) }}{{ end }}
{{- end }}
{{- end }}

{{- /* Checks the locality.Rules at a path. "word" is the form of a region or zone. */ -}}
{{- define "isthmus.checkRouting" -}}
{{- range .rules.failover }}
  {{- if or (not .from) (not .to) (has .from .to) }}{{ fail (printf "%s.failover: give each a region in from, and other regions in to" $.path) }}{{ end }}
  {{- include "isthmus.checkForm" (dict "path" (print $.path ".failover") "value" (list .from .to) "form" $.word "want" "a region, without zone and wildcard") }}
{{- end }}
{{- range .rules.distribute }}
  {{- $sum := 0 }}
  {{- range .to }}
    {{- $weight := toString . | trimSuffix "%" | atoi }}
    {{- if lt $weight 1 }}{{ fail (printf "%s.distribute: want weights from 1 to 100: omit localities that should get no traffic" $.path) }}{{ end }}
    {{- $sum = add $sum $weight }}
  {{- end }}
  {{- if ne $sum 100 }}{{ fail (printf "%s.distribute: the weights in to sum up to %d, want 100" $.path $sum) }}{{ end }}
  {{- include "isthmus.checkForm" (dict "path" (print $.path ".distribute") "value" (list (.from | default "") (keys .to))
    "form" (printf "(%s/){0,2}(%[1]s|\\*)" $.word) "want" "localities in from and to, such as us-west1/*") }}
{{- end }}
{{- if ne (.rules.closeAfter | default "0s") "0s" }}{{ include "isthmus.checkDuration" (list (print .path ".closeAfter") .rules.closeAfter "1s" "24h") }}{{ end }}
{{- include "isthmus.checkForm" (dict "path" (print .path ".spillBelow") "value" (dig "spillBelow" 0 .rules | toString)
  "form" `0*(100|\d?\d)%?` "want" "a percentage from 0 to 100, such as 50%") }}
{{- with .rules.outliers }}
  {{- include "isthmus.checkDuration" (list (print $.path ".outliers.ejection") .ejection "1ns" "1h") }}
  {{- if lt (int .failures) 0 }}{{ fail (printf "%s.outliers.failures: want a number of connections, or 0 to disable ejection" $.path) }}{{ end }}
{{- end }}
{{- end }}

{{- /* As probe.Health: the checks that mark a target down must end within interval × unhealthy + 0.7 s. */ -}}
{{- define "isthmus.checkHealth" -}}
{{- $now := now }}{{ $count := int (.unhealthy | default 3) }}
{{- $interval := ((dateModify (.interval | default "5s") $now).Sub $now).Nanoseconds }}
{{- $timeout := ((dateModify (.timeout | default "2s") $now).Sub $now).Nanoseconds }}
{{- if gt (add (div $interval 2) $timeout (mul (max (div $interval 2) $timeout) (sub $count 1))) (add (mul $interval $count) 700000000) }}
  {{- fail (printf "health.timeout: is too long for %d checks to fail in time: lower it, or raise the interval" $count) }}
{{- end }}
{{- end }}

{{- /* Static records and overlapping zones or rules are left to the watcher. */ -}}
{{- define "isthmus.checkPublish" -}}
{{- if lt (int .rateLimit) 0 }}{{ fail "publish.rateLimit: want a number of responses, or 0 for no limit" }}{{ end }}
{{- range $zone := .zones }}
  {{- if not (and .name .nameServers) }}{{ fail "publish.zones: give each a name, and the nameServers that its parent zone delegates to" }}{{ end }}
  {{- if or (lt (int .ttl) 0) (gt (int .ttl) 3600) }}{{ fail "publish.zones.ttl: want 1 to 3600 seconds" }}{{ end }}
  {{- range .hosts }}
    {{- if not (and .match .namespaces) }}{{ fail `publish.zones.hosts: give each a match, and the namespaces that may publish it, or ["*"]` }}{{ end }}
    {{- if not (hasSuffix (print "." $zone.name) (print "." .match)) }}
      {{- fail (printf "publish.zones.hosts.match: %s is not in the zone %s: write the whole name" .match $zone.name) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- range .localities }}
  {{- if not (and .locality (or .cidrs .countries .continents)) }}{{ fail "publish.localities: give each a locality, and cidrs, countries or continents" }}{{ end }}
{{- end }}
{{- end }}

{{- define "isthmus.checkSourceRanges" -}}
{{- if eq (toJson .sourceRanges) "[]" }}
  {{- fail "expose.loadBalancer.sourceRanges: is empty, which would allow all sources: give CIDRs, or remove the field to allow all" }}
{{- end }}
{{- range .sourceRanges }}{{ if not (contains ":" .) }}
  {{- $parts := regexSplit "[./]" . -1 }}{{ $address := 0 }}{{ $size := 1 }}
  {{- range initial $parts }}{{ $address = add (mul $address 256) (atoi .) }}{{ end }}
  {{- range until (int (sub 32 (atoi (last $parts)))) }}{{ $size = mul $size 2 }}{{ end }}
  {{- if mod $address $size }}{{ fail (printf "expose.loadBalancer.sourceRanges: %q has an address within the range: write the range's first address, or /32" .) }}{{ end }}
{{- end }}{{ end }}
{{- end }}

{{- define "isthmus.checkRelays" -}}
{{- $names := list }}
{{- range .via }}
  {{- $name := first (splitList "=" .) }}
  {{- if eq $name $.cluster }}{{ fail (printf "via: %s is this cluster: name one that has relay: true" $name) }}{{ end }}
  {{- if has $name $names }}{{ fail (printf "via: %s is listed twice: keep one" $name) }}{{ end }}
  {{- if and (eq $name .) (not $.gossip.join) }}{{ fail (printf "via: %s has no address: write %[1]s=HOST:PORT with the address of its tunnel, or add its watchers to gossip.join" $name) }}{{ end }}
  {{- $names = append $names $name }}
{{- end }}
{{- if gt (len $names) 4 }}{{ fail "via: give at most 4 relays" }}{{ end }}
{{- if and .via .relay }}{{ fail "relay: a private cluster cannot relay: remove relay or via" }}{{ end }}
{{- if and .via (dig "tunnel" "advertise" "" .) }}{{ fail "tunnel.advertise: a private cluster is reached through its relays: remove tunnel.advertise or via" }}{{ end }}
{{- if and .proxy (not .via) }}{{ fail "proxy: is for private clusters: add via: [RELAY], or remove proxy" }}{{ end }}
{{- with dig "proxy" "url" "" . }}
  {{- if not (regexMatch `^(?i:https?)://(([\w.~!$&'()*+,;=@-]|%[[:xdigit:]]{2})*@)?([^\s/?#@:%\\]+|\[[\w:.%]+\])(:\d*)?/*$` .) }}
    {{- fail `proxy.url: want http://HOST:PORT or http://USER@HOST:PORT; percent-encode special characters before the @, such as \ (%5C)` }}
  {{- end }}
  {{- if and $.proxy.passwordFile (not (contains "@" .)) }}{{ fail "proxy.url: has no user for proxy.passwordSecret: write http://USER@HOST:PORT" }}{{ end }}
{{- end }}
{{- end }}
