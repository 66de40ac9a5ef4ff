# A primary, two replicas and three Sentinels.
name: basalt-sentinel
include: [files.yaml]
services:
  node-1:
    extends: {file: base.yaml, service: monitored-node}
    command: --node node-1 -- /node.conf
    volumes: ["node-1:/data"]
  node-2:
    extends: {file: base.yaml, service: monitored-node}
    command: --node node-2 -- /node.conf
    volumes: ["node-2:/data"]
  node-3:
    extends: {file: base.yaml, service: monitored-node}
    command: --node node-3 -- /node.conf
    volumes: ["node-3:/data"]
  sentinel-1:
    extends: {file: base.yaml, service: sentinel}
    command: --sentinel announce-ip sentinel-1
    volumes: ["sentinel-1:/data"]
  sentinel-2:
    extends: {file: base.yaml, service: sentinel}
    command: --sentinel announce-ip sentinel-2
    volumes: ["sentinel-2:/data"]
  sentinel-3:
    extends: {file: base.yaml, service: sentinel}
    command: --sentinel announce-ip sentinel-3
    volumes: ["sentinel-3:/data"]
volumes:
  node-1:
  node-2:
  node-3:
  sentinel-1:
  sentinel-2:
  sentinel-3:
