# docs/reference/kubernetes.md explains these values and how to change them on a running cluster.

image:
  # Built from deploy/Dockerfile and pushed to a registry of yours; there is no public image.
  repository: slotcast
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Pods. A lower number is refused until the last pods have left the cluster (CLUSTER FORGET).
nodes: 3
# These two count only when the cluster forms; CLUSTER ARRANGE changes them later.
# 0: one shard per node. Job queues and scripts over any keys then need a numbered database (a URL that ends in /1).
# 1: those work in database 0 too, and all keys must fit into one pod. On a running cluster, also send CLUSTER ARRANGE SHARDS 1.
shards: 0
# Nodes that hold a replica of each shard. With 1, a pod that has lost its volume stays unready, and its slots unserved, until you
# send the CLUSTER ABANDON that CLUSTER HEALTH names.
copies: 3

auth:
  # A Secret of yours with the keys `password` and `cluster-secret`, and `second-password` while the password changes.
  # Empty: the chart makes one.
  existingSecret: ""
  # Empty: random at the first install, and kept from then on.
  password: ""

resources:
  requests:
    cpu: 500m
  # Without a request for memory, Kubernetes reserves the whole limit.
  limits:
    memory: 1Gi

# The part of resources.limits.memory that keys and values may take.
# 0: 70, or less in a pod below 1Gi, where the memory that every node needs weighs more, or if persistence.size is too small.
maxmemoryPercent: 0
# The default evicts any key from a full pod. Job queues, locks and sessions need noeviction.
maxmemoryPolicy: allkeys-adaptive

# Further lines of the configuration file. They end up in a ConfigMap, so put no passwords here.
config: ""

persistence:
  # false: a pod that is deleted comes back empty and is filled by the others.
  enabled: true
  # Only without volumes: if most pods go at once, the cluster continues with what the others have. The last writes may be lost.
  autoRecover: true
  # At least 4 times maxmemory, and 1 GB more.
  size: 5Gi
  # Empty: the default class.
  storageClass: ""

antiAffinity:
  # required: never two pods on one machine. preferred: only if there is no other place, as on a cluster of one machine.
  mode: required
  topologyKey: kubernetes.io/hostname

zones:
  # Spreads the pods over zones and tells each node its own, so that the replicas of a shard are in different zones.
  enabled: false
  # required: a pod waits for a machine in a zone with the fewest pods. preferred: it goes elsewhere if there is none.
  spread: required
  # Where a pod finds its zone. Kubernetes 1.35 and later copy this label from its machine.
  fieldPath: metadata.labels['topology.kubernetes.io/zone']

disruptionBudget:
  enabled: true

service:
  type: ClusterIP
  annotations: {}

clusterDomain: cluster.local
# How long a new pod's name may lead to its former address: 30 s in the cache of CoreDNS, and a few until that learns of the pod.
staleNameSeconds: 35
# Seconds that a pod may take to load its data.
startupSeconds: 900
# Seconds that a pod may take to stop. Below 30 it redirects its clients for less than 10 s (shutdown-linger).
terminationGracePeriodSeconds: 60

# On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

podAnnotations: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
# For files that `config` names, such as certificates or users.
extraVolumes: []
extraVolumeMounts: []
