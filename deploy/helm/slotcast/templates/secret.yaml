{{- if and .Values.auth.existingSecret .Values.auth.password }}
{{- fail "set auth.existingSecret or auth.password, not both" }}
{{- end }}
{{- if not .Values.auth.existingSecret }}
{{- /* An upgrade must not draw new secrets: restarted nodes could not talk to the others. */}}
{{- $present := (lookup "v1" "Secret" .Release.Namespace (include "slotcast.name" .)).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "slotcast.name" . }}
  labels:
    {{- include "slotcast.labels" . | nindent 4 }}
  annotations:
    # It outlasts the release, as the volumes do.
    helm.sh/resource-policy: keep
type: Opaque
data:
  password: {{ .Values.auth.password | b64enc | default (get $present "password") | default (randAlphaNum 40 | b64enc) | quote }}
  cluster-secret: {{ get $present "cluster-secret" | default (randAlphaNum 40 | b64enc) | quote }}
{{- end }}
