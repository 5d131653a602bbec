{{- /*
The proxy as JSON: its url without a password, and the passwordSecret to mount. A password in proxy.url must not reach a
ConfigMap or an argument, so it is moved to `password`, in base64, for the Secret of objects.yaml. proxy.passwordSecret takes
precedence over it.
*/ -}}
{{- define "isthmus.proxy" -}}
{{- $proxy := pick (.Values.proxy | default dict) "url" "passwordSecret" -}}
{{- $url := $proxy.url | default "" -}}
{{- /* Only what a URL allows before the @ (RFC 3986, section 3.2.1). checks.yaml refuses other passwords. */ -}}
{{- $character := `[\w.~!$&'()*+,;=@-]|%[[:xdigit:]]{2}` -}}
{{- $withPassword := printf `^((?i:https?)://(?:%s)*):((?:%s|:)*)(@[^@]*)$` $character $character -}}
{{- if regexMatch $withPassword $url -}}
  {{- $_ := set $proxy "url" (regexReplaceAll $withPassword $url "${1}${3}") -}}
  {{- $_ := set $proxy "hadPassword" true -}}
  {{- $encoded := regexReplaceAll $withPassword $url "${2}" -}}
  {{- if and $encoded (not $proxy.passwordSecret) -}}
    {{- /* urlParse percent-decodes only a path. */ -}}
    {{- $_ := set $proxy "password" ((urlParse (print "http://host/" $encoded)).path | trimPrefix "/" | b64enc) -}}
    {{- $_ := set $proxy "passwordSecret" "isthmus-proxy-url" -}}
  {{- end -}}
{{- end -}}
{{- toJson $proxy -}}
{{- end }}
