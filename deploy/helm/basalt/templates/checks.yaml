{{- /* Refuses values that cannot work, and upgrades that would lose data. Renders nothing. */ -}}
{{- if and .Values.auth.password .Values.auth.existingSecret }}
{{- fail "Set auth.password or auth.existingSecret, not both." }}
{{- end }}
{{- if and (eq .Values.mode "cluster") (not .Values.persistence.enabled) }}
{{- fail "A cluster needs persistence.enabled: a node without its nodes.conf cannot rejoin." }}
{{- end }}
{{- if and (eq .Values.mode "group-cluster") (not .Values.persistence.enabled) }}
{{- fail "A cluster of groups needs persistence.enabled: a restart of all pods would dissolve it." }}
{{- end }}
{{- if and (hasSuffix "%" (toString .Values.maxmemory)) (not (dig "limits" "memory" "" (.Values.resources | default dict))) }}
{{- fail "maxmemory is a share of resources.limits.memory. Set that limit, or give maxmemory as a size." }}
{{- end }}
{{- if and .Values.metrics.serviceMonitor.enabled (not .Values.metrics.enabled) }}
{{- fail "metrics.serviceMonitor.enabled needs metrics.enabled." }}
{{- end }}
{{- if and (.Values.tier).enabled (regexMatch "^0+[a-zA-Z]*$" (toString .Values.maxmemory)) }}
{{- fail "tier.enabled needs a maxmemory above 0." }}
{{- end }}
{{- if and (.Values.tier).enabled .Values.tier.storageClass (ne .Values.tier.volume "ephemeral") }}
{{- fail "tier.storageClass needs tier.volume: ephemeral." }}
{{- end }}
{{- $name := include "basalt.name" . }}
{{- $firstGroup := lookup "apps/v1" "StatefulSet" .Release.Namespace (print $name "-g0") }}
{{- $isOwn := eq $name (dig "metadata" "labels" "app" "" $firstGroup) }}
{{- with ternary $firstGroup (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) $isOwn }}
{{- $mode := dig "metadata" "labels" "app.kubernetes.io/component" $.Values.mode . }}
{{- $old := int .spec.replicas }}
{{- $new := include "basalt.pods" $ | int }}
{{- if ne $mode $.Values.mode }}
{{- fail (printf "This release has the mode %s, which cannot be changed. Install another release." $mode) }}
{{- else if eq (empty .spec.volumeClaimTemplates) $.Values.persistence.enabled }}
{{- fail "persistence.enabled cannot be changed. Install another release." }}
{{- else if and (hasPrefix "group" $mode) (gt $old 1) (ne $old $new) }}
{{- fail (printf "This group has %d pods. group.members cannot be changed." $old) }}
{{- else if gt $old $new }}
{{- fail (printf "This would remove %d pods. First take their nodes out of the cluster, and scale the StatefulSet." (sub $old $new)) }}
{{- end }}
{{- end }}
{{- if eq .Values.mode "group-cluster" }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $group := dig "metadata" "labels" "group" "" . }}
{{- if and (eq $name (dig "metadata" "labels" "app" "" .)) (ge (trimPrefix "g" $group | atoi) (int $.Values.groupCluster.groups)) }}
{{- fail (printf "This would drop the group %[2]s, which may have slots. First run: kubectl -n %[3]s exec %[1]s-g0-0 -- basalt remove-group %[2]s %[1]s-g0 && kubectl -n %[3]s delete statefulset,service,pdb,pvc -l app=%[1]s,group=%[2]s" $name $group $.Release.Namespace) }}
{{- end }}
{{- end }}
{{- end }}
