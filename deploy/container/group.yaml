# A group of three members that elect their primary themselves. The group is named "group".
name: basalt-group
include: [files.yaml]

x-member: &member
  extends: {file: base.yaml, service: node}
  # The members share a machine, so they can all crash at once. They resume after that only with appendfsync always.
  command: >-
    --group group node-1:6379 node-2:6379 node-3:6379
    --group-sentinel-port 26379 --group-primary-port 7379 --group-replicate-acl yes
    --appendfsync always
  networks:
    # One name for all running members.
    default: {aliases: [group]}

services:
  node-1:
    <<: *member
    ports: ["127.0.0.1:7379:7379"]
    volumes: ["node-1:/data"]
  node-2:
    <<: *member
    ports: ["127.0.0.1:7380:7379"]
    volumes: ["node-2:/data"]
  node-3:
    <<: *member
    ports: ["127.0.0.1:7381:7379"]
    volumes: ["node-3:/data"]
volumes:
  node-1:
  node-2:
  node-3:
