# Three Sentinels: with a mounted folder, with a mounted file, and with a file that a shell writes.
x-sentinel-check: &sentinel-check
  test: ["CMD-SHELL", "redis-cli -p 26379 sentinel ckquorum mymaster | grep 'OK 3'"]
  interval: 2s
  retries: 30

services:
  redis:
    image: redis:8
    command: redis-server --appendonly yes --repl-diskless-sync-delay 0
    volumes: ["primary:/data"]
    networks: {default: {ipv4_address: 172.30.33.2}}
    healthcheck:
      test: ["CMD", "redis-cli", "ping"]
      interval: 2s
      retries: 30
  replica:
    image: redis:8
    command: redis-server --replicaof 172.30.33.2 6379
    depends_on: [redis]
    volumes: ["replica:/data"]
    networks: {default: {ipv4_address: 172.30.33.3}}
    healthcheck:
      test: ["CMD-SHELL", "redis-cli info replication | grep master_link_status:up"]
      interval: 2s
      retries: 30
  sentinel-1:
    image: redis:8
    command: redis-sentinel /etc/redis/sentinel.conf
    depends_on: [redis, replica]
    volumes: ["./sentinel:/etc/redis"]
    networks: {default: {ipv4_address: 172.30.33.4}}
    healthcheck: *sentinel-check
  sentinel-2:
    image: redis:8
    command: redis-sentinel /etc/sentinel.conf
    depends_on: [redis, replica]
    volumes: ["./sentinel.conf:/etc/sentinel.conf"]
    networks: {default: {ipv4_address: 172.30.33.5}}
    healthcheck: *sentinel-check
  sentinel-3:
    image: redis:8
    command: >
      sh -c 'echo "sentinel resolve-hostnames yes" > /etc/sentinel.conf &&
             echo "sentinel monitor mymaster redis 6379 2" >> /etc/sentinel.conf &&
             echo "sentinel down-after-milliseconds mymaster 5000" >> /etc/sentinel.conf &&
             exec redis-server /etc/sentinel.conf --sentinel'
    depends_on: [redis, replica]
    networks: {default: {ipv4_address: 172.30.33.6}}
    healthcheck: *sentinel-check
networks:
  default:
    ipam: {config: [{subnet: 172.30.33.0/24}]}
volumes:
  primary:
  replica:
