{{- define "templates/objects.yaml: use a complete copy of the chart, with its own .helmignore" }}{{/* for NOTES.txt */}}{{ end -}}
{{- /*
The objects are the files that kustomize uses, too. _change.tpl says what the values
change in them.
*/ -}}
{{- $v := .Values -}}
{{- $files := list "rbac" "watcher-deployment" "watcher-services" "watcher-pdb" "agent-daemonset" "agent-service" -}}
{{- if $v.namespace.create }}{{ $files = append $files "namespace" }}{{ end -}}
{{- if $v.criticalPodsQuota.enabled }}{{ $files = append $files "critical-pods" }}{{ end -}}
{{- if $v.networkPolicy.enabled }}{{ $files = append $files "network-policies" }}{{ end -}}
{{- if include "isthmus.tunnel" $ }}{{ $files = append $files "../components/tunnel/tunnel" }}{{ end -}}
{{- if and (include "isthmus.tunnel" $) $v.networkPolicy.enabled }}{{ $files = append $files "../components/tunnel/network-policy" }}{{ end -}}
{{- if not (has (include "isthmus.expose" $) (list "none" "tunnel")) }}{{ $files = append $files "../components/expose/rbac" }}{{ end -}}
{{- range $component, $value := dict "pod-identity" $v.podIdentity "import" $v.importServices }}
  {{- if include "isthmus.grants" (dict "root" $ "role" (print "isthmus-" $component) "value" $value) }}{{ $files = append $files (printf "../components/%s/rbac" $component) }}{{ end }}
{{- end -}}
{{- if has "../components/import/rbac" $files }}
  {{- /* Only Helm runs hooks, and only it can look objects up. `helm template` would leave a Job that cannot be applied twice. */}}
  {{- if lookup "v1" "Namespace" "" "kube-system" }}
    {{- $files = append $files "../components/import/uninstall-hook" }}
    {{- if $v.networkPolicy.enabled }}{{ $files = append $files "../components/import/uninstall-network-policy" }}{{ end }}
  {{- end }}
{{- else }}
  {{- include "isthmus.refuseWhileRouted" $ }}
{{- end -}}
{{- if and (include "isthmus.tunnel" $) ($v.tunnel.autoscaling | default dict).enabled }}{{ $files = append $files "../components/tunnel/autoscaler" }}{{ end -}}
{{- if $v.mcs }}{{ $files = append $files "../components/mcs/rbac" }}{{ end -}}
{{- if ($v.dnsForwarding | default dict).enabled }}
  {{- $files = concat $files (list "../components/dns-forwarder/rbac" "../components/dns-forwarder/forwarder") }}
  {{- if $v.networkPolicy.enabled }}{{ $files = append $files "../components/dns-forwarder/network-policy" }}{{ end }}
{{- end -}}
{{- if include "isthmus.nameServer" $ }}
  {{- $files = append $files "../components/publish/nameserver" }}
  {{- if $v.networkPolicy.enabled }}{{ $files = append $files "../components/publish/network-policy" }}{{ end }}
  {{- if $v.serviceMonitor.enabled }}{{ $files = append $files "../overlays/monitoring/nameserver-monitor" }}{{ end }}
{{- end -}}
{{- if $v.tls.certManager.enabled }}{{ $files = append $files "../overlays/cert-manager/certificates" }}{{ end -}}
{{- if $v.serviceMonitor.enabled }}{{ $files = append $files "../overlays/monitoring/servicemonitors" }}{{ end -}}
{{- if $v.prometheusRule.enabled }}{{ $files = append $files "../overlays/monitoring/rules" }}{{ $files = append $files "../overlays/monitoring/dashboard" }}{{ end -}}
{{- range $file := $files }}
{{- $text := include "isthmus.readFile" (dict "root" $ "name" (clean (printf "base/%s.yaml" $file))) }}
{{- range regexSplit `\n---([ \t].*)?\n` $text -1 }}
{{- $object := fromYaml . }}
{{- if or (ne $object.metadata.name "isthmus-tunnel-tls") (include "isthmus.tunnel" $) }}
{{- include "isthmus.change" (dict "object" $object "root" $) }}
{{- if has "../components/import/rbac" $files }}{{ include "isthmus.protect" $object }}{{ end }}
---
{{ toYaml $object }}
{{- end }}
{{- end }}
{{- end }}
{{- $proxy := include "isthmus.proxy" $ | fromJson }}
{{- with $proxy.password }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $proxy.passwordSecret }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "isthmus.labels" (dict "root" $) | nindent 4 }}
data:
  password: {{ quote . }}
{{- end }}
{{- range $v.extraObjects }}
{{- $object := tpl (toYaml .) $ | fromYaml }}
{{- $_ := merge $object.metadata (dict "namespace" $.Release.Namespace "labels" (include "isthmus.labels" (dict "root" $) | fromYaml)) }}
---
{{ toYaml $object }}
{{- end }}
