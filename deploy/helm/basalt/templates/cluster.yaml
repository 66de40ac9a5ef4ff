{{- define "basalt.job" -}}
# Each attempt waits for five minutes, and the pods start one after the other.
backoffLimit: 20
template:
  spec:
    restartPolicy: OnFailure
    {{- include "basalt.podSpec" . | nindent 4 }}
    containers:
      - name: create
        {{- include "basalt.container" . | nindent 8 }}
        env:
          - {name: REDISCLI_AUTH, valueFrom: {secretKeyRef: {{ include "basalt.password" . }}}}
        args:
          - create-cluster
          {{- if eq .Values.mode "cluster" }}
          - --replicas
          - "{{ int .Values.cluster.replicasPerPrimary }}"
          {{- end }}
          {{- range $set := include "basalt.sets" . | fromYamlArray }}
          {{- range until (include "basalt.pods" $ | int) }}
          - {{ $set.name }}-{{ . }}.{{ $set.name }}
          {{- end }}
          {{- end }}
        resources:
          requests: {cpu: 10m, memory: 64Mi}
          limits: {memory: 64Mi}
{{- end -}}

{{- $name := include "basalt.name" . -}}
{{- if eq .Values.mode "cluster" -}}
# The cluster bus has no password: only the nodes may reach it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
spec:
  podSelector:
    matchLabels: {app: {{ $name }}}
  ingress:
    - ports: [{port: 6379}, {port: 9121}]
    - ports: [{port: 16379}]
      from:
        - podSelector:
            matchLabels: {app: {{ $name }}}
{{- end }}
{{- if hasSuffix "cluster" .Values.mode }}
---
{{- if eq .Values.mode "cluster" }}
# Assigns slots and replicas, or finishes that. It does not change a formed cluster.
{{- else }}
# Joins the groups that are not in the cluster yet, and gives them their share of the slots.
{{- end }}
{{- /* Not a hook: with --wait, Helm runs a hook only once the pods are ready, and they need this Job for that. */}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* A Job cannot be changed, so a changed one gets another name. */}}
  name: {{ $name }}-create-{{ include "basalt.job" . | sha256sum | trunc 5 }}
spec:
  {{- include "basalt.job" . | nindent 2 }}
{{- end }}
