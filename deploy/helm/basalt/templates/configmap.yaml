apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "basalt.name" . }}
  {{- if eq .Values.mode "group-cluster" }}
  labels: {app: {{ include "basalt.name" . }}}
  annotations: {{ include "basalt.keep" . }}
  {{- end }}
data:
  basalt.conf: |
    {{- include "basalt.conf" . | nindent 4 }}
