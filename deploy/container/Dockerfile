# From the top of the repository:
#   docker build -f deploy/container/Dockerfile -t basalt:0.6.0 .
#   docker build -f deploy/container/Dockerfile -t basalt:0.6.0-redis --target redis-compatible .
# Both base images must be Debian or derived from it, and the second must not have an older glibc than the first.
ARG RUST_IMAGE=rust:1.100.1-bookworm
ARG DEBIAN_IMAGE=debian:bookworm-slim

FROM ${RUST_IMAGE} AS build
ARG PROFILE=dist
# A file in the folder "prebuilt", which is then used instead of compiling.
ARG BINARY=
# The commit that the compiled binary reports, as HASH or HASH-dirty. deploy/release.sh sets it.
ARG BASALT_COMMIT=
WORKDIR /source
COPY . .
RUN if [ -n "$BINARY" ]; then install -D "$BINARY" /built/bin/basalt; \
    else CARGO_PROFILE_DIST_STRIP=debuginfo cargo install --path . --locked --profile "$PROFILE" --root /built \
        && rm -rf target; fi
RUN deploy/container/rootfs.sh /built/bin/basalt /image \
    && deploy/notices.sh /image/usr/share/doc/basalt /built/bin/basalt \
    && deploy/notices.sh /notices \
    && mkdir -p /volumes/data

# A replacement for the official "redis" image. Like that one, it has no health check and no memory limit of its own.
FROM ${DEBIAN_IMAGE} AS redis-compatible
# The user comes first, or else redis-tools would create it with another number.
RUN groupadd --system --gid 999 redis \
    && useradd --system --gid redis --uid 999 redis \
    && apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends redis-tools tzdata \
    && rm -rf /var/lib/apt/lists/* \
    && install -d -o redis -g redis /data \
    && for family in redis valkey; do \
        for name in server sentinel check-aof check-rdb; do ln -s /usr/bin/basalt "/usr/local/bin/$family-$name"; done; \
        for name in cli benchmark; do ln -s "/usr/bin/redis-$name" "/usr/local/bin/$family-$name"; done; \
    done
COPY --from=build /built/bin/basalt /usr/bin/
COPY --from=build /notices /source/LICENSE /usr/share/doc/basalt/
COPY deploy/container/docker-entrypoint.sh /usr/local/bin/
# Set here and not in the entry point, so that it also holds when a compose file replaces that.
ENV BASALT_DEFAULT_PROTECTED_MODE=no
VOLUME /data
WORKDIR /data
EXPOSE 6379
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["redis-server"]

# The last stage is the default target.
FROM scratch AS minimal
COPY --from=build /image /
COPY --from=build --chown=10001:10001 /volumes /
COPY LICENSE /
USER 10001:10001
VOLUME /data
WORKDIR /data
EXPOSE 6379
# With a password, set REDISCLI_AUTH or add --pass-file, as base.yaml does.
HEALTHCHECK --interval=5s --timeout=5s --start-period=5m CMD ["/usr/bin/basalt", "--healthcheck"]
ENTRYPOINT ["/usr/bin/basalt"]
CMD ["--maxmemory", "75%"]
