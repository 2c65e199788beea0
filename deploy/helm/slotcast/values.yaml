# docs/kubernetes.md explains these values and how to change them on a running cluster.

image:
  # Built from deploy/Dockerfile and pushed to a registry of yours; there is no public image.
  repository: slotcast
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Pods. Before you lower it, have the last pods leave the cluster (CLUSTER FORGET).
nodes: 3
# These two count only when the cluster forms; CLUSTER ARRANGE changes them later.
# 0: one shard per node. For cluster clients, and for caches that use one key at a time or outgrow one pod.
# 1: for programs written for a single Redis, which use any keys together or SELECT: redis-py's pipeline(), Django's set_many,
#    Celery, RQ, BullMQ, a URL that ends in /1. On a running cluster, also send CLUSTER ARRANGE SHARDS 1, which keeps the keys.
shards: 0
# Nodes that hold a replica of each shard.
copies: 3

auth:
  # A Secret of yours with the keys `password` and `cluster-secret`. Empty: the chart makes one.
  existingSecret: ""
  # Empty: random at the first install, and kept from then on.
  password: ""

resources:
  requests:
    cpu: 500m
  # Without a request for memory, Kubernetes reserves the whole limit.
  limits:
    memory: 1Gi

# The part of resources.limits.memory that keys and values may take. A pod that was away holds a shard twice while it catches up.
# 0: what leaves room for that, which is 60, or 40 if a pod holds replicas of fewer than three shards.
maxmemoryPercent: 0
maxmemoryPolicy: allkeys-adaptive

# Further lines of the configuration file. They end up in a ConfigMap, so put no passwords here.
config: ""

persistence:
  # false: a pod that is deleted comes back empty and is filled by the others. If most pods go at once, the keys are lost.
  enabled: true
  # At least 4 times maxmemory, and 1 GB more.
  size: 5Gi
  # Empty: the default class.
  storageClass: ""

antiAffinity:
  # required: never two pods on one machine. preferred: only if there is no other place, as on a cluster of one machine.
  mode: required
  topologyKey: kubernetes.io/hostname

disruptionBudget:
  enabled: true

service:
  type: ClusterIP
  annotations: {}

clusterDomain: cluster.local
# Seconds that a pod may take to load its data.
startupSeconds: 900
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
