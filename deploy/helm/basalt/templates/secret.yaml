{{- if or (not .Values.auth.existingSecret) .Values.auth.existingSecretKey }}
{{- $name := include "basalt.filesSecret" . }}
{{- $old := dig "data" dict (lookup "v1" "Secret" .Release.Namespace $name) }}
{{- $password := .Values.auth.password | default (get $old "node-password" | b64dec) | default (randAlphaNum 32) }}
{{- $metrics := get $old "metrics-password" | b64dec | default (randAlphaNum 32) }}
{{- $conf := printf "user metrics on >%s +info +latency|histogram +latency|latest +slowlog|len +slowlog|get +cluster|info\n" $metrics }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  {{- if and .Values.persistence.enabled (hasPrefix "group" .Values.mode) }}
  {{- /* The volumes outlive a release, and a group's users on them have these passwords. */}}
  labels: {app: {{ include "basalt.name" . }}}
  annotations: {{ include "basalt.keep" . }}
  {{- end }}
data:
  {{- if not .Values.auth.existingSecret }}
  {{- $quoted := $password | replace "\\" "\\\\" | replace "\"" "\\\"" }}
  {{- $conf = printf "requirepass \"%s\"\nmasterauth \"%s\"\n%s" $quoted $quoted $conf }}
  node-password: {{ b64enc $password | quote }}
  {{- end }}
  metrics-user: {{ b64enc "metrics" | quote }}
  metrics-password: {{ b64enc $metrics | quote }}
  node-auth.conf: {{ b64enc $conf | quote }}
{{- end }}
