apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "slotcast.name" . }}
  labels:
    {{- include "slotcast.labels" . | nindent 4 }}
data:
  slotcast.conf: |
    {{- include "slotcast.configuration" . | trim | nindent 4 }}
