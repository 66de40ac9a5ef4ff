# Flags without the server's name, and a health check that writes.
services:
  redis:
    image: redis:7.0-alpine
    command: --save 60 1 --loglevel warning --maxmemory 128mb --maxmemory-policy allkeys-lru
    volumes: ["data:/data"]
    healthcheck:
      test: ["CMD", "redis-cli", "--raw", "incr", "ping"]
      interval: 2s
      retries: 30
volumes:
  data:
