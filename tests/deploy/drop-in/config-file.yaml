# A read-only configuration file as the only argument.
services:
  redis:
    image: redis:8.8
    command: /usr/local/etc/redis/redis.conf
    volumes:
      - ./redis.conf:/usr/local/etc/redis/redis.conf:ro
      - data:/data
    sysctls:
      net.core.somaxconn: 1024
    healthcheck:
      test: ["CMD-SHELL", "redis-cli --no-auth-warning -a secret ping | grep -q PONG"]
      interval: 2s
      retries: 30
volumes:
  data:
