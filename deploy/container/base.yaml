# The services that the topologies extend. Not started by itself.
x-container: &container
  image: basalt:0.6.0
  pull_policy: never
  restart: unless-stopped
  # Each container's limits, such as 1.5 and 2g. 0 means none.
  cpus: "${BASALT_CPUS:-0}"
  mem_limit: "${BASALT_MEMORY:-0}"
  stop_grace_period: 60s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true", seccomp=seccomp.json]
  # The rings of io_uring are locked memory, which the kernel counts per user across all containers.
  # An engine that may not raise this limit needs BASALT_MEMLOCK: see README.md.
  ulimits: {memlock: "${BASALT_MEMLOCK:--1}"}

services:
  node: &node
    <<: *container
    entrypoint: [basalt, /node.conf]
    configs: [node.conf]
    secrets: [node-auth.conf, node-password]
    healthcheck:
      test: [CMD, basalt, --healthcheck, ready, --pass-file, /run/secrets/node-password]

  # A node that asks the Sentinels for its role at every start.
  monitored-node:
    <<: *node
    entrypoint: basalt --join group --sentinels sentinel-1,sentinel-2,sentinel-3 --pass-file /run/secrets/sentinel-password
    secrets: [node-auth.conf, node-password, sentinel-password]

  sentinel:
    <<: *container
    entrypoint: [basalt, --sentinel, /sentinel.conf]
    configs: [sentinel.conf]
    secrets: [sentinel-auth.conf, sentinel-password]
    healthcheck:
      test: [CMD, basalt, --healthcheck, ready, -p, "26379", --pass-file, /run/secrets/sentinel-password]

  # A tool that runs until it has succeeded once.
  job:
    <<: *container
    restart: on-failure
    secrets: [node-password]
    healthcheck: {disable: true}
