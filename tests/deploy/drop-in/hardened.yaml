# A fixed user, a read-only root, no capabilities, limits, and each flag with its value in one argument.
services:
  redis:
    image: redis:8-bookworm
    user: "999:999"
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    command: ["redis-server", "--requirepass secret", "--save 30 1", "--maxmemory 100mb"]
    deploy:
      resources:
        limits: {cpus: "0.5", memory: 128M, pids: 100}
    volumes: ["data:/data"]
    healthcheck:
      test: ["CMD", "redis-cli", "-a", "secret", "ping"]
      interval: 2s
      retries: 30
volumes:
  data:
