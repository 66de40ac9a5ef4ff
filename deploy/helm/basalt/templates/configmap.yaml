apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "basalt.name" . }}
data:
  basalt.conf: |
    {{- include "basalt.conf" . | nindent 4 }}
