# One node as a cache: it keeps nothing on disk, and evicts keys when its memory is full.
name: basalt-cache
include: [files.yaml]
services:
  node:
    extends: {file: base.yaml, service: node}
    command: [--maxmemory-policy, allkeys-adaptive, --appendonly, "no", --save, ""]
    mem_limit: "${BASALT_MEMORY:-1g}"
    ports: ["127.0.0.1:6379:6379"]
    volumes: ["node:/data"]
volumes:
  node:
