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

{{/* Only the first pods are seeds, so that more pods leave the file as it is and restart nobody. */}}
{{- define "slotcast.configuration" -}}
{{- if lt (int .Values.nodes) (int .Values.copies) -}}
{{- fail (printf "%d copies of each shard need as many nodes, and nodes is %d" (int .Values.copies) (int .Values.nodes)) -}}
{{- end -}}
{{- $replicas := div (mul (int .Values.shards | default (int .Values.nodes)) (int .Values.copies)) (int .Values.nodes) -}}
port 7000
standalone-port 6379
cluster-enabled yes
cluster-seeds
{{- range until (int (min .Values.nodes (max 3 .Values.copies))) }} {{ include "slotcast.name" $ }}-{{ . }}.{{ include "slotcast.domain" $ }}:7000{{ end }}
cluster-shards {{ int .Values.shards }}
cluster-copies {{ int .Values.copies }}
cluster-preferred-endpoint-type hostname
maxmemory {{ int .Values.maxmemoryPercent | default (ternary 40 60 (lt (int $replicas) 3)) }}%
maxmemory-policy {{ .Values.maxmemoryPolicy }}
{{ .Values.config }}
{{- end }}
