apiVersion: v2
name: slotcast
description: A cache cluster that speaks the Redis protocol, with Raft per shard
type: application
version: 0.8.0
appVersion: "0.8.0"
kubeVersion: ">=1.25.0-0"
keywords: [cache, redis, raft]
