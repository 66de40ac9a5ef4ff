{{- if .Values.metrics.serviceMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "basalt.name" . }}
  {{- with .Values.metrics.serviceMonitor.labels }}
  labels: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  selector:
    matchLabels: {app: {{ include "basalt.name" . }}}
  endpoints:
    - port: metrics
      path: /metrics
      interval: {{ .Values.metrics.serviceMonitor.interval }}
      basicAuth:
        username: {name: {{ include "basalt.filesSecret" . | quote }}, key: metrics-user}
        password: {name: {{ include "basalt.filesSecret" . | quote }}, key: metrics-password}
{{- end }}
