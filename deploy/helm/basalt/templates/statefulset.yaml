{{- $mode := .Values.mode -}}
{{- $pods := include "basalt.pods" . | int -}}
{{- range $set := include "basalt.sets" . | fromYamlArray }}
{{- $name := $set.name }}
{{- with $ }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: { {{- $set.labels }}, app.kubernetes.io/name: basalt, app.kubernetes.io/component: {{ $mode }}}
  {{- if eq $mode "group-cluster" }}
  annotations: {{ include "basalt.keep" . }}
  {{- end }}
spec:
  serviceName: {{ $name }}
  {{- if eq $mode "single" }}
  replicas: 1
  # Lets an update replace a pod that is not ready.
  podManagementPolicy: Parallel
  {{- else }}
  # The number is also in the readiness probe and in the list of nodes. Scaling changes neither.
  replicas: {{ $pods }}
  # With Parallel, an update would end a pod while another is down.
  podManagementPolicy: OrderedReady
  # Time for the others to notice a restarted pod before an update takes the next one.
  minReadySeconds: {{ int .Values.minReadySeconds }}
  {{- end }}
  selector:
    matchLabels: { {{- $set.labels }}}
  template:
    metadata:
      labels: { {{- $set.labels }}}
      annotations:
        # A change of this value restarts the pods.
        checksum/config: {{ print (include "basalt.conf" .) .Values.auth.password | sha256sum | trunc 12 | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # On SIGTERM a primary hands over to a replica, so no preStop hook is needed.
      terminationGracePeriodSeconds: 120
      {{- include "basalt.podSpec" . | nindent 6 }}
      {{- if ne $mode "single" }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.whenUnsatisfiable }}
          labelSelector:
            matchLabels: { {{- $set.labels }}}
      {{- end }}
      containers:
        - name: basalt
          {{- include "basalt.container" . | nindent 10 }}
          env:
            # For the probes. Unlike a mounted file, it keeps the password with which the node has started.
            - {name: REDISCLI_AUTH, valueFrom: {secretKeyRef: {{ include "basalt.password" . }}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            {{- if eq $mode "cluster" }}
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: MACHINE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            {{- end }}
          args:
            - /config/basalt.conf
            {{- if and .Values.auth.existingSecret .Values.auth.existingSecretKey }}
            - --requirepass-env
            - REDISCLI_AUTH
            - --masterauth-env
            - REDISCLI_AUTH
            {{- end }}
            {{- if hasPrefix "group" $mode }}
            - --group
            - {{ $set.group }}
            {{- range until $pods }}
            - {{ $name }}-{{ . }}.{{ $name }}.$(NAMESPACE).svc:6379
            {{- end }}
            {{- else if eq $mode "cluster" }}
            - --cluster-announce-hostname
            - $(POD).{{ $name }}.$(NAMESPACE).svc
            # Lets the Job put a primary and its replicas on different machines.
            - --availability-zone
            - $(MACHINE)
            {{- end }}
          ports:
            - {name: redis, containerPort: 6379}
            {{- if eq $mode "group" }}
            - {name: primary, containerPort: 7379}
            - {name: sentinel, containerPort: 26379}
            {{- end }}
            {{- if .Values.metrics.enabled }}
            - {name: metrics, containerPort: 9121}
            {{- end }}
          startupProbe:
            exec:
              command: [basalt, --healthcheck, alive]
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 90
          livenessProbe:
            exec:
              command: [basalt, --healthcheck, alive]
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            exec:
              {{- if eq $mode "single" }}
              command: [basalt, --healthcheck, ready]
              {{- else }}
              # Also passes while other pods are missing, because Kubernetes would not create them otherwise.
              command: [basalt, --healthcheck, ready, --service, {{ $name }}, --pods, "{{ $pods }}"]
              {{- end }}
            periodSeconds: 2
            timeoutSeconds: 5
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /config, readOnly: true}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            - {name: data, mountPath: /data}
            {{- if (.Values.tier).enabled }}
            - {name: tier, mountPath: /tier}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ include "basalt.name" . }}}}
        - {name: secrets, secret: {secretName: {{ include "basalt.filesSecret" . | quote }}}}
        {{- if and (.Values.tier).enabled (eq .Values.tier.volume "ephemeral") }}
        - name: tier
          ephemeral:
            volumeClaimTemplate:
              spec:
                accessModes: [ReadWriteOnce]
                {{- with .Values.tier.storageClass }}
                storageClassName: {{ quote . }}
                {{- end }}
                resources:
                  requests: {storage: {{ .Values.tier.size }}}
        {{- else if (.Values.tier).enabled }}
        - {name: tier, emptyDir: {sizeLimit: {{ .Values.tier.size }}}}
        {{- end }}
  {{- if not .Values.persistence.enabled }}
        - {name: data, emptyDir: {}}
  {{- else }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.persistence.size }}}
  {{- end }}
{{- end }}
{{- end }}
