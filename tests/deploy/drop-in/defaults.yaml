# No command and no password. An application waits for the health check.
services:
  redis:
    image: redis:8
    restart: always
    ports: ["127.0.0.1::6379"]
    volumes: ["data:/data"]
    healthcheck:
      test: ["CMD", "redis-cli", "ping"]
      interval: 2s
      retries: 30
  application:
    image: redis:8
    depends_on:
      redis: {condition: service_healthy}
    init: true
    command: sleep infinity
    healthcheck:
      test: redis-cli -h redis ping | grep PONG
      interval: 2s
      retries: 30
volumes:
  data:
