# Tree replication: the primary sends its stream once, and a replica passes it on to two more.
name: basalt-tree
include: [files.yaml]
services:
  primary:
    extends: {file: base.yaml, service: node}
    ports: ["127.0.0.1:6379:6379"]
    volumes: ["primary:/data"]
  relay:
    extends: {file: base.yaml, service: node}
    command: --replicaof primary 6379
    volumes: ["relay:/data"]
  leaf-1:
    extends: {file: base.yaml, service: node}
    command: --replicaof relay 6379
    volumes: ["leaf-1:/data"]
  leaf-2:
    extends: {file: base.yaml, service: node}
    command: --replicaof relay 6379
    volumes: ["leaf-2:/data"]
volumes:
  primary:
  relay:
  leaf-1:
  leaf-2:
