{{/* Kubernetes appends 11 characters to a StatefulSet's name in a label of at most 63. */}}
{{- define "slotcast.name" -}}
{{- $name := ternary .Release.Name (printf "%s-slotcast" .Release.Name) (contains "slotcast" .Release.Name) -}}
{{- $name | replace "." "-" | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "slotcast.selector" -}}
app.kubernetes.io/name: slotcast
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "slotcast.labels" -}}
{{ include "slotcast.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* What follows a pod's name in DNS. */}}
{{- define "slotcast.domain" -}}
{{ include "slotcast.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "slotcast.secret" -}}
{{ .Values.auth.existingSecret | default (include "slotcast.name" .) }}
{{- end }}

{{/* What all pods of the chart have in common. */}}
{{- define "slotcast.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- range $field := list "priorityClassName" "nodeSelector" "tolerations" }}
{{- with get $.Values $field }}
{{ $field }}:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . | quote }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "slotcast.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* The user's constraints, and one for zones unless that is among them. */}}
{{- define "slotcast.spread" -}}
{{- $constraints := .Values.topologySpreadConstraints | default list }}
{{- $key := "topology.kubernetes.io/zone" }}
{{- $isWanted := (.Values.zones).enabled }}
{{- range $constraints }}{{ if eq .topologyKey $key }}{{ $isWanted = false }}{{ end }}{{ end }}
{{- if $isWanted }}
{{- $otherwise := ternary "ScheduleAnyway" "DoNotSchedule" (eq (.Values.zones.spread | default "required") "preferred") }}
{{- $selector := dict "matchLabels" (include "slotcast.selector" . | fromYaml) }}
{{- $constraints = append $constraints (dict "topologyKey" $key "maxSkew" 1 "whenUnsatisfiable" $otherwise "labelSelector" $selector) }}
{{- end }}
{{- with $constraints }}{{ toYaml . }}{{ end }}
{{- end }}

{{/* An upgrade with --reuse-values lacks the defaults of values that its release did not know. */}}
{{- define "slotcast.staleSeconds" -}}
{{ int (dig "staleNameSeconds" 35 .Values.AsMap) }}
{{- end }}

{{- define "slotcast.mebibytes" -}}
{{- $size := toString . }}
{{- $unit := regexFind "[A-Za-z]*$" $size }}
{{- $units := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- $mebibytes := div (mulf (trimSuffix $unit $size) (get $units $unit) | int64) 1048576 }}
{{- if lt $mebibytes 1 }}{{ fail (printf "%s should be a size such as 512Mi or 2Gi" $size) }}{{ end }}
{{- $mebibytes }}
{{- end }}

{{/* For a server before format 6, which holds a shard twice while it catches up. */}}
{{- define "slotcast.formerPercent" -}}
{{- $replicas := div (mul (int .Values.shards | default (int .Values.nodes)) (int .Values.copies)) (int .Values.nodes) -}}
{{ ternary 40 60 (lt (int $replicas) 3) }}
{{- end }}

{{/* A node takes up to 1.3 times maxmemory and 80 MiB. No upgrade can grow a volume, so none raises maxmemory beyond what that holds. */}}
{{- define "slotcast.maxmemoryPercent" -}}
{{- $limit := include "slotcast.mebibytes" .Values.resources.limits.memory }}
{{- $percent := div (mul (sub $limit 80) 1000) (mul $limit 13) | min 70 | max 10 }}
{{- if .Values.persistence.enabled }}
{{- $onDisk := div (mul (sub (include "slotcast.mebibytes" .Values.persistence.size) 1024) 100) (mul $limit 4) }}
{{- $percent = max $onDisk (include "slotcast.formerPercent" .) | min $percent }}
{{- end }}
{{- $percent }}
{{- end }}

{{/* Only the first pods are seeds, so that more pods leave the file as it is and restart nobody. */}}
{{- define "slotcast.configuration" -}}
{{- if lt (int .Values.nodes) (int .Values.copies) -}}
{{- fail (printf "%d copies of each shard need as many nodes, and nodes is %d" (int .Values.copies) (int .Values.nodes)) -}}
{{- end -}}
port 7000
standalone-port 6379
cluster-enabled yes
cluster-seeds
{{- range until (int (min .Values.nodes (max 3 .Values.copies))) }} {{ include "slotcast.name" $ }}-{{ . }}.{{ include "slotcast.domain" $ }}:7000{{ end }}
cluster-shards {{ int .Values.shards }}
cluster-copies {{ int .Values.copies }}
cluster-preferred-endpoint-type hostname
maxmemory {{ int .Values.maxmemoryPercent | default (include "slotcast.formerPercent" .) }}%
# The image's entrypoint puts the next lines in force. To an earlier image they are comments.
#since-format-6 maxmemory {{ int .Values.maxmemoryPercent | default (include "slotcast.maxmemoryPercent" .) }}%
#since-format-6 cluster-dns-ttl {{ include "slotcast.staleSeconds" . }}
{{- /* The rest of a stop takes up to 20 s: the preStop hook, shutdown-timeout, the handover and the last replies. */}}
#since-format-7 shutdown-linger {{ sub (int .Values.terminationGracePeriodSeconds) 20 | max 0 | min 10 }}
{{- if and (not .Values.persistence.enabled) (dig "autoRecover" true .Values.persistence) }}
#since-format-6 cluster-auto-recover yes
{{- end }}
maxmemory-policy {{ .Values.maxmemoryPolicy }}
{{ .Values.config }}
{{- end }}
