# A primary and two replicas, with fixed roles.
name: basalt-replicas
include: [files.yaml]
services:
  primary:
    extends: {file: base.yaml, service: node}
    ports: ["127.0.0.1:6379:6379"]
    volumes: ["primary:/data"]
  replica-1:
    extends: {file: base.yaml, service: node}
    command: --replicaof primary 6379
    volumes: ["replica-1:/data"]
  replica-2:
    extends: {file: base.yaml, service: node}
    command: --replicaof primary 6379
    volumes: ["replica-2:/data"]
volumes:
  primary:
  replica-1:
  replica-2:
