apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "slotcast.name" . }}
  labels:
    {{- include "slotcast.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "slotcast.name" . }}-nodes
  replicas: {{ int .Values.nodes }}
  # No node becomes ready alone. Updates still go one pod at a time, but Kubernetes may not look at the pods that are yet to come.
  podManagementPolicy: Parallel
  # A pod takes leaderships over only once its name leads to it.
  minReadySeconds: {{ include "slotcast.staleSeconds" . }}
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      {{- include "slotcast.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "slotcast.selector" . | nindent 8 }}
      annotations:
        # A node reads its files only when it starts.
        checksum/configuration: {{ include "slotcast.configuration" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "slotcast.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity.mode "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: {{ .Values.antiAffinity.topologyKey | quote }}
              labelSelector:
                matchLabels:
                  {{- include "slotcast.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ .Values.antiAffinity.topologyKey | quote }}
                labelSelector:
                  matchLabels:
                    {{- include "slotcast.selector" . | nindent 20 }}
          {{- end }}
      {{- with include "slotcast.spread" . }}
      topologySpreadConstraints:
        {{- . | nindent 8 }}
      {{- end }}
      containers:
        - name: slotcast
          {{- include "slotcast.container" . | nindent 10 }}
          # Nodes are told the pod's address, because DNS may still have its former one. Clients are told its name, which lasts.
          args:
            - --bind
            - $(POD_IP)
            - 127.0.0.1
            - --cluster-announce-hostname
            - $(POD_NAME).{{ include "slotcast.domain" . }}
          env:
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: SLOTCAST_PASSWORD_FILE
              value: /run/secrets/slotcast/password
            - name: SLOTCAST_CLUSTER_SECRET_FILE
              value: /run/secrets/slotcast/cluster-secret
            - name: SLOTCAST_SECOND_PASSWORD
              valueFrom: { secretKeyRef: { name: {{ include "slotcast.secret" . | quote }}, key: second-password, optional: true } }
            {{- if (.Values.zones).enabled }}
            - name: SLOTCAST_ZONE
              valueFrom: { fieldRef: { fieldPath: {{ .Values.zones.fieldPath | default "metadata.labels['topology.kubernetes.io/zone']" | quote }} } }
            {{- end }}
          ports:
            - { name: standalone, containerPort: 6379 }
            - { name: cluster, containerPort: 7000 }
            - { name: bus, containerPort: 17000 }
            - { name: metrics, containerPort: 9121 }
          startupProbe:
            httpGet: { path: /live, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: {{ div (int .Values.startupSeconds) 2 }}
          # Not /ready: a restart does not help a node that misses the others.
          livenessProbe:
            httpGet: { path: /live, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /ready, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 2
            # The next pod of an update goes only when this one has been ready for a while.
            successThreshold: 5
            failureThreshold: 2
          lifecycle:
            # The Service goes on sending new connections for a moment after the pod is told to stop.
            preStop:
              exec: { command: [sleep, "5"] }
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: configuration, mountPath: /etc/slotcast, readOnly: true }
            - { name: secrets, mountPath: /run/secrets/slotcast, readOnly: true }
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: configuration
          configMap:
            name: {{ include "slotcast.name" . }}
        - name: secrets
          secret:
            secretName: {{ include "slotcast.secret" . | quote }}
            defaultMode: 288 # 0440
            items:
              - { key: password, path: password }
              - { key: cluster-secret, path: cluster-secret }
        {{- if not .Values.persistence.enabled }}
        - name: data
          emptyDir: {}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size | quote }}
  {{- end }}
