{{- $name := include "slotcast.name" . }}
{{- $present := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $keepsAll := and $present (le (int (dig "spec" "replicas" 0 $present)) (int .Values.nodes)) -}}
# Refuses to remove pods that are members of the cluster. It is a hook, because a rollback renders no templates.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-check-size
  labels:
    {{- include "slotcast.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback{{ if not $keepsAll }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      # Not the nodes' labels: Services, the disruption budget and anti-affinity select by those.
      labels:
        app.kubernetes.io/name: slotcast-check-size
        app.kubernetes.io/instance: {{ .Release.Name | quote }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      restartPolicy: Never
      {{- include "slotcast.pod" . | nindent 6 }}
      containers:
        - name: check-size
          {{- include "slotcast.container" . | nindent 10 }}
          command:
            - bash
            - -c
            - |
              {{- .Files.Get "files/check-size.sh" | trim | nindent 14 }}
            - check-size.sh
          args: [{{ $name | quote }}, {{ include "slotcast.domain" . | quote }}, {{ int .Values.nodes | quote }}]
          resources:
            limits: { cpu: 250m, memory: 64Mi }
