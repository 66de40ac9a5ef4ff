# A Unix socket in a shared volume, an init process, and only the capabilities that changing the user needs.
services:
  redis:
    image: docker.io/library/redis:8
    init: true
    cap_drop: [ALL]
    cap_add: [CHOWN, SETGID, SETUID, DAC_OVERRIDE]
    command: >
      redis-server --unixsocket /run/redis/redis.sock --unixsocketperm 777
      --save "" --appendonly yes --aof-use-rdb-preamble no
    volumes: ["data:/data", "socket:/run/redis"]
    healthcheck:
      test: ["CMD-SHELL", "redis-cli -s /run/redis/redis.sock ping || exit 1"]
      interval: 2s
      retries: 30
volumes:
  data:
  socket:
    driver_opts: {type: tmpfs, device: tmpfs}
