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
  # Assigns slots and replicas, unless that has been done.
  create:
    image: redis:7.2
    user: "10001:10001"
    read_only: true
    cap_drop: [ALL]
    restart: on-failure
    secrets: [node-password]
    entrypoint:
      - sh
      - -ec
      - |
        export REDISCLI_AUTH="$$(cat /run/secrets/node-password)"
        redis-cli -h node-1 cluster info | grep cluster_slots_assigned:16384 ||
          redis-cli --cluster create $$(seq -f node-%g:6379 6) --cluster-replicas 1 --cluster-yes
volumes:
  node-1:
  node-2:
  node-3:
  node-4:
  node-5:
  node-6:
