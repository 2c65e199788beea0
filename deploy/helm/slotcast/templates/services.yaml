# Names each pod. Nodes become ready only together, so they must find each other before that.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "slotcast.name" . }}-nodes
  labels:
    {{- include "slotcast.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "slotcast.selector" . | nindent 4 }}
  ports:
    - { name: cluster, port: 7000, targetPort: cluster }
    - { name: bus, port: 17000, targetPort: bus }
    - { name: metrics, port: 9121, targetPort: metrics }
---
# For clients: leads to a node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "slotcast.name" . }}
  labels:
    {{- include "slotcast.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "slotcast.selector" . | nindent 4 }}
  ports:
    - { name: standalone, port: 6379, targetPort: standalone }
    - { name: cluster, port: 7000, targetPort: cluster }
