# A shell expands the password. The server then runs as root.
services:
  redis:
    image: redis:alpine
    command:
      - /bin/sh
      - -c
      - redis-server --appendonly yes --requirepass "$${REDIS_PASSWORD:?is not set}"
    environment:
      REDIS_PASSWORD: secret
    stop_grace_period: 3s
    volumes: ["data:/data"]
    healthcheck:
      test: ["CMD-SHELL", '[ "$$(REDISCLI_AUTH=$$REDIS_PASSWORD redis-cli ping)" = PONG ]']
      interval: 2s
      retries: 30
volumes:
  data:
