{{- define "templates/checks.yaml: use a complete copy of the chart, with its own .helmignore" }}{{/* for NOTES.txt */}}{{ end -}}
{{- /*
Helm stores every file of the chart in the release's Secret. Secrets, invitations and kubeconfigs contain keys in base64,
where one of three offsets of the PEM label is aligned. Binary files, such as archives, cannot be searched.
*/ -}}
{{- $marks := list "PRIVATEKEY-----" (b64enc "PRIVATE K") (b64enc "RIVATE KE") (b64enc "IVATE KEY") "\x00" -}}
{{- range $name, $_ := .Files -}}
  {{- $text := nospace ($.Files.Get $name) -}}
  {{- range $marks -}}
    {{- if contains . $text -}}
      {{- fail (printf "%s contains a private key or binary data, and Helm would upload it to the cluster: move it out of the chart's directory" $name) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- /*
The URL goes into a ConfigMap and the tunnel's arguments. Without its scheme, IPv6 address and port, a colon starts a password.
urlParse would repeat a malformed URL in its error.
*/ -}}
{{- $url := (include "isthmus.proxy" . | fromJson).url | default "" | trim -}}
{{- if regexMatch ":|%3[aA]" (regexReplaceAll `^\w+://|(\[[\w:.%]+\])?(:\d*)?/*$` $url "") -}}
  {{- fail "proxy.url is malformed, and may contain a password: write http://USER@HOST:PORT, store the password under the key password in a Secret, and set proxy.passwordSecret to its name" -}}
{{- end -}}
{{- include "isthmus.checkWatcher" . -}}
{{- /* Without a cluster, a new installation looks like an upgrade. A default would leave out the tunnel, or grant a permission unasked. */ -}}
{{- if not (lookup "v1" "Namespace" "" "kube-system") -}}
  {{- $missing := list -}}
  {{- if not (kindIs "bool" (.Values.tunnel | default dict).enabled) -}}
    {{- $missing = append $missing "tunnel.enabled: runs the tunnel, which encrypts traffic between clusters and enforces client rules" -}}
  {{- end -}}
  {{- if not (kindIs "bool" .Values.podIdentity) -}}
    {{- $missing = append $missing "podIdentity: lets the watcher read all Pods, so that client rules can name namespaces and service accounts" -}}
  {{- end -}}
  {{- if not (kindIs "bool" .Values.importServices) -}}
    {{- $missing = append $missing "importServices: lets the watcher write EndpointSlices in all namespaces, so that ordinary names can fail over" -}}
  {{- end -}}
  {{- with $missing -}}
    {{- $remedy := "Set these values to true for a new installation. In an upgrade, false keeps what an earlier chart has left out" -}}
    {{- fail (printf "the chart cannot see the cluster, as with `helm template` and Argo CD. %s:\n  %s" $remedy (join "\n  " .)) -}}
  {{- end -}}
{{- end -}}
