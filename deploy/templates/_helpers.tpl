{{- /* The text of the chart's file "name", with LF line ends. Helm itself returns "" for a file that is missing. */ -}}
{{- define "isthmus.readFile" -}}
{{- $problem := printf "%s is missing or empty, so an upgrade would delete objects: use a complete copy of the chart, with its own .helmignore" .name -}}
{{- .root.Files.Get .name | required $problem | replace "\r\n" "\n" | replace "\r" "\n" -}}
{{- end }}

{{- /* Labels of an object; "name" is the component's, or empty for what both share. */ -}}
{{- define "isthmus.labels" -}}
{{- with .name -}}
app.kubernetes.io/name: {{ . }}
{{ end -}}
app.kubernetes.io/part-of: isthmus
app.kubernetes.io/managed-by: {{ .root.Release.Service }}
helm.sh/chart: {{ include "isthmus.chart" .root }}
{{- end }}

{{- /* The chart's name and version as a label value. Flux appends + and the commit to the version. */ -}}
{{- define "isthmus.chart" -}}
{{- regexReplaceAll "[-_.]+$" (printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63) "" -}}
{{- end }}

{{- /*
"true" if there is a tunnel. By default, a new installation has one, and an upgrade keeps the current state.
Without a cluster, checks.yaml requires the value.
Stored data: `helm upgrade --reuse-values` has the defaults of the chart that stored them, which may lack `tunnel`.
*/ -}}
{{- define "isthmus.tunnel" -}}
{{- $there := list -}}
{{- range (lookup "apps/v1" "Deployment" .Release.Namespace "").items }}{{ $there = append $there .metadata.name }}{{ end -}}
{{- $tunnel := .Values.tunnel | default dict -}}
{{- $service := .Values.gossipService -}}
{{- $leads := and (ne $service.externalTrafficPolicy "Local") (or (ne $service.type "ClusterIP") $tunnel.advertise) -}}
{{- if or .Values.via .Values.relay -}}
  {{- if eq (toString $tunnel.enabled) "false" }}{{ fail "via and relay need the tunnel: remove tunnel.enabled" }}{{ end -}}
  true
{{- else if kindIs "bool" $tunnel.enabled -}}
  {{- if $tunnel.enabled }}true{{ end -}}
{{- else if or (eq (toString .Values.expose) "tunnel") (has "isthmus-tunnel" $there) -}}
  true
{{- else if and $leads (not (has "isthmus-watcher" $there)) -}}
  true
{{- end -}}
{{- end }}

{{- /*
"true" if the watcher gets an optional ClusterRole. Without a value, a new installation does, and an upgrade keeps the current state. A
role that was applied by other means is not the release's: Helm would refuse to take it over.
*/ -}}
{{- define "isthmus.grants" -}}
{{- $role := lookup "rbac.authorization.k8s.io/v1" "ClusterRole" "" .role -}}
{{- if kindIs "bool" .value -}}
  {{- if .value }}true{{ end -}}
{{- else if lookup "apps/v1" "Deployment" .root.Release.Namespace "isthmus-watcher" -}}
  {{- if eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $role) .root.Release.Name }}true{{ end -}}
{{- else -}}
  true
{{- end -}}
{{- end }}

{{- /* Fails if an upgrade would delete the release's ClusterRole isthmus-import, and with it the endpoints of routed Services. */ -}}
{{- define "isthmus.refuseWhileRouted" -}}
{{- $role := lookup "rbac.authorization.k8s.io/v1" "ClusterRole" "" "isthmus-import" -}}
{{- if eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $role) .Release.Name -}}
  {{- range (lookup "v1" "Service" "" "").items -}}
    {{- if or (hasKey (.spec.selector | default dict) "isthmus.dev/routed") (hasKey (.metadata.annotations | default dict) "isthmus.dev/backend") -}}
      {{- fail (printf "importServices: false would leave routed Services without endpoints (%s.%s): convert them back first with `isthmus failover disable --all-routed --context CONTEXT`" .metadata.name .metadata.namespace) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{- /* The path to exported Services without a gateway: "none", "tunnel", or something that the watcher creates. */ -}}
{{- define "isthmus.expose" -}}
{{- if .Values.expose }}{{ toString .Values.expose }}{{ else }}{{ ternary "tunnel" "none" (eq (include "isthmus.tunnel" .) "true") }}{{ end -}}
{{- end }}

{{- /*
`security` of watcher.yaml. It states each strict setting, so that none depends on the defaults of the image, which the user chooses.
requireTunnel would override any other `expose`, so it is the default only with the tunnel.
*/ -}}
{{- define "isthmus.security" -}}
{{- $security := dict "isolateNamespaces" true "checkLocalClients" true "closeDenied" true "restrictReports" true "restrictWatcherReports" true -}}
{{- $_ := set $security "requireTunnel" (eq (include "isthmus.expose" .) "tunnel") -}}
{{- range $name, $value := .Values.security | default dict -}}
  {{- if or $value (kindIs "bool" $value) }}{{ $_ := set $security $name $value }}{{ end -}}
{{- end -}}
{{- toYaml $security -}}
{{- end }}

{{- /* watcher.yaml: the values of the same names, and the chart's fixed settings. */ -}}
{{- define "isthmus.watcherConfig" -}}
{{- $v := .Values -}}
{{- $c := dict "clusterset" $v.clusterset "cluster" $v.cluster "state" "/var/lib/isthmus" "http" "0.0.0.0:8080" -}}
{{- range $name := list "uid" "network" "locality" "gateways" "via" "relay" "revoked" "import" "mcs" "forget" "routing" "health" "publish" -}}
{{- with get $v $name }}{{ $_ := set $c $name . }}{{ end -}}
{{- end -}}
{{- $proxy := include "isthmus.proxy" . | fromJson -}}
{{- with $proxy.url }}{{ $_ := set $c "proxy" (dict "url" .) }}{{ end -}}
{{- if $proxy.passwordSecret }}{{ $_ := set $c "proxy" (merge (dict "passwordFile" "/etc/isthmus-proxy/password") ($c.proxy | default dict)) }}{{ end -}}
{{- with include "isthmus.security" . | fromYaml }}{{ $_ := set $c "security" . }}{{ end -}}
{{- $expose := include "isthmus.expose" . -}}
{{- if ne $expose "none" }}{{ $_ := set $c "expose" ($v.expose | default $expose) }}{{ end -}}
{{- $tunnel := dict -}}
{{- range $name := list "advertise" "nodeCIDRs" }}{{ with get ($v.tunnel | default dict) $name }}{{ $_ := set $tunnel $name . }}{{ end }}{{ end -}}
{{- with $tunnel }}{{ $_ := set $c "tunnel" . }}{{ end -}}
{{- /* Hosts of Ingresses and routes are names of services there. Reverse zones have none. */ -}}
{{- $zones := list -}}
{{- range $v.agent.zones }}{{ if not (regexMatch "^\\.$|/|\\.arpa\\.?$" .) }}{{ $zones = append $zones . }}{{ end }}{{ end -}}
{{- $kubernetes := dict -}}
{{- if and $zones (ne (join " " $zones) "global") }}{{ $_ := set $kubernetes "zones" $zones }}{{ end -}}
{{- $source := dict "kubernetes" $kubernetes -}}
{{- if ne $v.source.export "declared" }}{{ $_ := set $source "export" $v.source.export }}{{ end -}}
{{- with $v.source.nodes }}{{ $_ := set $source "nodes" . }}{{ end -}}
{{- if eq (toString $v.source.probeNodes) "false" }}{{ $_ := set $source "probeNodes" false }}{{ end -}}
{{- $_ := set $c "source" $source -}}
{{- $gossip := dict "listen" "0.0.0.0:7946" "siblings" (list (printf "isthmus-peers.%s.svc:7946" .Release.Namespace)) -}}
{{- range $name := list "advertise" "join" }}{{ with get $v.gossip $name }}{{ $_ := set $gossip $name . }}{{ end }}{{ end -}}
{{- $_ := set $c "gossip" $gossip -}}
{{- $_ := set $c "tls" (dict "cert" "/etc/isthmus-tls/tls.crt" "key" "/etc/isthmus-tls/tls.key" "ca" "/etc/isthmus-tls/ca.crt") -}}
{{- toYaml $c -}}
{{- end }}

{{- define "isthmus.agentConfig" -}}
{{- if .Values.agent.corefile -}}
{{ .Values.agent.corefile }}
{{- else -}}
.:53 {
    bufsize 1232
    errors {
        consolidate 1m ".*" error show_first
    }
    ready :8181
    health :8080 {
        lameduck 20s
    }
    prometheus :9153
    pprof 127.0.0.1:6053
    isthmus {{ join " " .Values.agent.zones }} {
        watcher isthmus-watcher.{{ .Release.Namespace }}.svc:7946
        tls /etc/isthmus-tls/tls.crt /etc/isthmus-tls/tls.key /etc/isthmus-tls/ca.crt
        snapshot /var/lib/isthmus
        {{- if or .Values.mcs (not (regexMatch "(?i)(^| )clusterset\\.local\\.?( |$)" (join " " .Values.agent.zones))) }}
        mcs clusterset.local
        {{- end }}
    }
    forward . /etc/resolv.conf {
        max_concurrent 1000
    }
}
{{ end -}}
{{- end }}

{{- /* "true" if the cluster runs name servers. Stored data: `helm upgrade --reuse-values` may lack all defaults of nameServer. */ -}}
{{- define "isthmus.nameServer" -}}
{{- $values := .Values.nameServer | default dict -}}
{{- if and (.Values.publish | default dict).zones (ne (toString $values.enabled) "false") -}}
  {{- if not $values.goMemLimit }}{{ fail "nameServer: its defaults are missing: upgrade with --reset-then-reuse-values instead of --reuse-values" }}{{ end -}}
  true
{{- end -}}
{{- end }}

{{- define "isthmus.nameserverConfig" -}}
{{- if .Values.nameServer.corefile -}}
{{ .Values.nameServer.corefile }}
{{- else -}}
{{ include "isthmus.readFile" (dict "root" . "name" "components/publish/Corefile") | replace ".isthmus.svc:" (printf ".%s.svc:" .Release.Namespace) }}
{{- end -}}
{{- end }}

{{- /* The name of a ConfigMap ends with a hash of its text, as kustomize has it. YAML reads CRLF as LF, so the hash does too. */ -}}
{{- define "isthmus.configName" -}}
isthmus-{{ .part }}-config-{{ include (printf "isthmus.%sConfig" .part) .root | replace "\r\n" "\n" | sha256sum | trunc 10 }}
{{- end }}
