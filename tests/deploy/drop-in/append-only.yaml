# The server's name and flags as one string, and a bind mount that the engine creates for root.
version: "3.8"
services:
  redis:
    image: redis:7.0
    restart: unless-stopped
    command: redis-server --appendonly yes
    environment:
      - TZ=Europe/Berlin
    volumes:
      - ./redis-data:/data
    healthcheck:
      test: ["CMD-SHELL", "redis-cli ping | grep PONG"]
      interval: 2s
      retries: 30
