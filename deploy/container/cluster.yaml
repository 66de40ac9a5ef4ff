# A cluster of three primaries with a replica each.
name: basalt-cluster
include: [files.yaml]
services:
  node-1:
    extends: {file: base.yaml, service: node}
    command: --cluster-enabled yes --cluster-announce-hostname node-1
    volumes: ["node-1:/data"]
  node-2:
    extends: {file: base.yaml, service: node}
    command: --cluster-enabled yes --cluster-announce-hostname node-2
    volumes: ["node-2:/data"]
  node-3:
    extends: {file: base.yaml, service: node}
    command: --cluster-enabled yes --cluster-announce-hostname node-3
    volumes: ["node-3:/data"]
  node-4:
    extends: {file: base.yaml, service: node}
    command: --cluster-enabled yes --cluster-announce-hostname node-4
    volumes: ["node-4:/data"]
  node-5:
    extends: {file: base.yaml, service: node}
    command: --cluster-enabled yes --cluster-announce-hostname node-5
    volumes: ["node-5:/data"]
  node-6:
    extends: {file: base.yaml, service: node}
    command: --cluster-enabled yes --cluster-announce-hostname node-6
    volumes: ["node-6:/data"]
  # Assigns slots and replicas. It finishes an interrupted run, and leaves a formed cluster alone.
  create:
    extends: {file: base.yaml, service: job}
    command: >-
      create-cluster --replicas 1 --pass-file /run/secrets/node-password
      node-1 node-2 node-3 node-4 node-5 node-6
volumes:
  node-1:
  node-2:
  node-3:
  node-4:
  node-5:
  node-6:
