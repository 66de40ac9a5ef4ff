{{/* The name of the objects. It leaves room for the suffixes of the Job, of a group and of the pods' labels. */}}
{{- define "basalt.name" -}}
{{- $name := ternary .Release.Name (printf "%s-basalt" .Release.Name) (contains "basalt" .Release.Name) -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,46}$" $name) -}}
{{- fail (printf "The name %s must start with a letter, and have no dot and at most 47 characters. Choose another release name." $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/*
The StatefulSets, as a list with these fields. A cluster of groups has one per group, and the other modes have one.
  name    also that of its headless Service and its disruption budget
  group   the name in the group line
  labels  what selects its pods
*/}}
{{- define "basalt.sets" -}}
{{- $name := include "basalt.name" . -}}
{{- if eq .Values.mode "group-cluster" -}}
{{- range until (int .Values.groupCluster.groups) }}
- {name: {{ $name }}-g{{ . }}, group: g{{ . }}, labels: "app: {{ $name }}, group: g{{ . }}"}
{{- end }}
{{- else -}}
- {name: {{ $name }}, group: group, labels: "app: {{ $name }}"}
{{- end -}}
{{- end -}}

{{/* Annotations for the objects of a group that may have slots. checks.yaml sees neither a rollback nor Argo CD. */}}
{{- define "basalt.keep" -}}
{helm.sh/resource-policy: keep, argocd.argoproj.io/sync-options: Prune=false}
{{- end -}}

{{/* The number of pods in each StatefulSet. */}}
{{- define "basalt.pods" -}}
{{- $cluster := mul .Values.cluster.primaries (add1 .Values.cluster.replicasPerPrimary) -}}
{{- get (dict "single" 1 "cluster" $cluster) .Values.mode | default .Values.group.members | int -}}
{{- end -}}

{{- define "basalt.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end -}}

{{/* The Secret with node-auth.conf and the login for metrics. */}}
{{- define "basalt.filesSecret" -}}
{{- if and .Values.auth.existingSecret (not .Values.auth.existingSecretKey) -}}
{{ .Values.auth.existingSecret }}
{{- else -}}
{{ include "basalt.name" . }}-auth
{{- end -}}
{{- end -}}

{{/* Where the password is, as a secretKeyRef. */}}
{{- define "basalt.password" -}}
{{- if and .Values.auth.existingSecret .Values.auth.existingSecretKey -}}
{name: {{ .Values.auth.existingSecret | quote }}, key: {{ .Values.auth.existingSecretKey | quote }}}
{{- else -}}
{name: {{ include "basalt.filesSecret" . | quote }}, key: node-password}
{{- end -}}
{{- end -}}

{{/* What the pods of the StatefulSet and of the Job have in common. */}}
{{- define "basalt.podSpec" -}}
automountServiceAccountToken: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{- define "basalt.container" -}}
image: {{ include "basalt.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}

{{/* The tier-size for a volume of this size. The rest is for the file system's tables, journal and reserved blocks. */}}
{{- define "basalt.tierSize" -}}
{{- $unit := get (dict "G" 1000000000 "Gi" 1073741824 "T" 1000000000000 "Ti" 1099511627776) (regexFind "[GT]i?" .) -}}
{{- $mib := div (mul (regexFind "[0-9]+" . | atoi) $unit) 1048576 -}}
{{ sub (div (mul $mib 90) 100) 64 }}mb
{{- end -}}

{{- define "basalt.conf" -}}
include /secrets/node-auth.conf
dir /data
{{- if .Values.persistence.enabled }}
appendonly yes
{{- else }}
save ""
{{- end }}
repl-diskless-sync-delay 0
{{- if .Values.metrics.enabled }}
metrics-port 9121
{{- end }}
# Raise this together with the container's CPUs.
shards {{ int .Values.shards }}
# A full node refuses writes. For a cache, add: maxmemory-policy allkeys-adaptive
maxmemory {{ ternary .Values.maxmemory (int64 .Values.maxmemory) (kindIs "string" .Values.maxmemory) }}
{{- if (.Values.tier).enabled }}
tier-dir /tier
tier-size {{ include "basalt.tierSize" .Values.tier.size }}
{{- if .Values.tier.collections }}
tier-collections yes
{{- end }}
{{- end }}
{{- if hasPrefix "group" .Values.mode }}
# A group in which two members crash at once stops until GROUP RECOVER FORCE. To avoid that, let every write
# wait for the volumes with: appendfsync always
{{- if eq .Values.mode "group" }}
group-primary-port 7379
group-sentinel-port 26379
{{- else }}
cluster-enabled yes
group-sentinel-port 0
{{- end }}
group-replicate-acl yes
{{- else if eq .Values.mode "cluster" }}
cluster-enabled yes
cluster-node-timeout 5000
cluster-preferred-endpoint-type hostname
cluster-failover-on-sigterm yes
{{- end }}
{{- with .Values.config }}
{{ . | trimPrefix "\ufeff" | replace "\r\n" "\n" | trim }}
{{- end }}
{{- end -}}
