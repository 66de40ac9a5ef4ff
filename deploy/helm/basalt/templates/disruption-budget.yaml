{{- if and .Values.podDisruptionBudget.enabled (ne .Values.mode "single") -}}
{{- range include "basalt.sets" . | fromYamlArray }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .name }}
  {{- if eq $.Values.mode "group-cluster" }}
  labels: { {{- .labels }}}
  annotations: {{ include "basalt.keep" $ }}
  {{- end }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { {{- .labels }}}
{{- end }}
{{- end }}
