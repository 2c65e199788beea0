{{- if .Values.disruptionBudget.enabled }}
# Any two nodes may be the majority of some shard.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "slotcast.name" . }}
  labels:
    {{- include "slotcast.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "slotcast.selector" . | nindent 6 }}
{{- end }}
