apiVersion: v2
name: basalt
description: A Redis-protocol cache, as a single node, a group that fails over, a cluster, or a cluster of groups
type: application
version: 0.6.0
appVersion: "0.6.0"
kubeVersion: ">=1.27.0-0"
