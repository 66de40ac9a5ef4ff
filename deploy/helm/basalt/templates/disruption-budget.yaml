{{- if and .Values.podDisruptionBudget.enabled (ne .Values.mode "single") -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "basalt.name" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: {{ include "basalt.name" . }}}
{{- end }}
