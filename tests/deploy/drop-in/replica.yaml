# A primary that replaces the entry point, and a replica with the old flag.
services:
  redis:
    image: redis:latest
    entrypoint: redis-server --appendonly yes --repl-diskless-sync-delay 0
    volumes: ["primary:/data"]
    healthcheck:
      test: ["CMD", "redis-cli", "ping"]
      interval: 2s
      retries: 30
  replica:
    image: redis:latest
    command: redis-server --slaveof redis 6379 --slave-read-only yes
    depends_on: [redis]
    volumes: ["replica:/data"]
    healthcheck:
      test: ["CMD-SHELL", "redis-cli info replication | grep master_link_status:up"]
      interval: 2s
      retries: 30
volumes:
  primary:
  replica:
