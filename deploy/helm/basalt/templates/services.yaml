{{- $name := include "basalt.name" . -}}
# Gives each pod its host name.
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
{{- if ne .Values.mode "cluster" }}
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
