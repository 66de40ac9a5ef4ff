# A cluster of three groups, g0 to g2, with three members each.
name: basalt-group-cluster
include: [files.yaml]

x-member: &member
  extends: {file: base.yaml, service: node}
  # The members share a machine, so they can all crash at once. They resume after that only with appendfsync always.
  entrypoint: >-
    basalt /node.conf --cluster-enabled yes
    --group-sentinel-port 0 --group-replicate-acl yes --appendfsync always
  networks:
    # One name for all running nodes.
    default: {aliases: [cluster]}
x-g0: &g0
  <<: *member
  command: --group g0 g0-0:6379 g0-1:6379 g0-2:6379
x-g1: &g1
  <<: *member
  command: --group g1 g1-0:6379 g1-1:6379 g1-2:6379
x-g2: &g2
  <<: *member
  command: --group g2 g2-0:6379 g2-1:6379 g2-2:6379

services:
  g0-0: {<<: *g0, volumes: ["g0-0:/data"]}
  g0-1: {<<: *g0, volumes: ["g0-1:/data"]}
  g0-2: {<<: *g0, volumes: ["g0-2:/data"]}
  g1-0: {<<: *g1, volumes: ["g1-0:/data"]}
  g1-1: {<<: *g1, volumes: ["g1-1:/data"]}
  g1-2: {<<: *g1, volumes: ["g1-2:/data"]}
  g2-0: {<<: *g2, volumes: ["g2-0:/data"]}
  g2-1: {<<: *g2, volumes: ["g2-1:/data"]}
  g2-2: {<<: *g2, volumes: ["g2-2:/data"]}
  # Joins the groups and divides the slots. It finishes an interrupted run, and leaves a formed cluster alone.
  create:
    extends: {file: base.yaml, service: job}
    command: >-
      create-cluster --pass-file /run/secrets/node-password
      g0-0 g0-1 g0-2 g1-0 g1-1 g1-2 g2-0 g2-1 g2-2
volumes:
  g0-0:
  g0-1:
  g0-2:
  g1-0:
  g1-1:
  g1-2:
  g2-0:
  g2-1:
  g2-2:
