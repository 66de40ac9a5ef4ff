# One node.
name: basalt-single
include: [files.yaml]
services:
  node:
    extends: {file: base.yaml, service: node}
    ports: ["127.0.0.1:6379:6379"]
    volumes: ["node:/data"]
volumes:
  node:
