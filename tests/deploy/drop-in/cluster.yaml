# A cluster of three, which redis-cli creates from another container.
x-node: &node
  image: redis:8
  command: redis-server --cluster-enabled yes --cluster-config-file nodes.conf --cluster-node-timeout 5000 --appendonly yes
  healthcheck:
    test: ["CMD-SHELL", "redis-cli cluster info | grep cluster_state:ok"]
    interval: 2s
    retries: 30

services:
  redis:
    <<: *node
    volumes: ["node-1:/data"]
    networks: {default: {ipv4_address: 172.30.33.11}}
  redis-2:
    <<: *node
    volumes: ["node-2:/data"]
    networks: {default: {ipv4_address: 172.30.33.12}}
  redis-3:
    <<: *node
    volumes: ["node-3:/data"]
    networks: {default: {ipv4_address: 172.30.33.13}}
  create:
    image: redis:8
    depends_on: [redis, redis-2, redis-3]
    init: true
    command: >
      bash -c "sleep 3;
      echo yes | redis-cli --cluster create 172.30.33.11:6379 172.30.33.12:6379 172.30.33.13:6379;
      exec sleep infinity"
networks:
  default:
    ipam: {config: [{subnet: 172.30.33.0/24}]}
volumes:
  node-1:
  node-2:
  node-3:
