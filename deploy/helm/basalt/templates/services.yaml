{{- $name := include "basalt.name" . -}}
{{- $hasGroups := eq .Values.mode "group-cluster" -}}
# {{ ternary "Lists the pods of all groups, for metrics." "Gives each pod its host name." $hasGroups }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {app: {{ $name }}}
spec:
  clusterIP: None
  # Pods must find each other before they are ready, and while they terminate.
  publishNotReadyAddresses: true
  selector: {app: {{ $name }}}
  ports:
    - {name: redis, port: 6379}
    {{- if .Values.metrics.enabled }}
    - {name: metrics, port: 9121}
    {{- end }}
{{- if $hasGroups }}
{{- range include "basalt.sets" . | fromYamlArray }}
---
# Gives the pods of one group their host names. It has no port for metrics, so that a pod is scraped only once.
apiVersion: v1
kind: Service
metadata:
  name: {{ .name }}
  labels: { {{- .labels }}}
  annotations: {{ include "basalt.keep" $ }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { {{- .labels }}}
  ports:
    - {name: redis, port: 6379}
{{- end }}
{{- else if ne .Values.mode "cluster" }}
---
# For any client: every ready pod leads its connections to the primary.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-primary
spec:
  selector: {app: {{ $name }}}
  ports:
    - {name: primary, port: 6379, targetPort: {{ ternary "primary" "redis" (eq .Values.mode "group") }}}
{{- end }}
{{- if eq .Values.mode "group" }}
---
# For clients that ask a Sentinel for the primary.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-sentinel
spec:
  selector: {app: {{ $name }}}
  ports:
    - {name: sentinel, port: 26379, targetPort: sentinel}
{{- end }}
