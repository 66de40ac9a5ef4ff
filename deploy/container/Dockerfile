# From the top of the repository: docker build -f deploy/container/Dockerfile -t basalt:0.1.0 .
FROM rust:1-bookworm AS build
WORKDIR /source
COPY . .
RUN CARGO_PROFILE_DIST_STRIP=debuginfo cargo build --profile dist --locked \
    && deploy/container/rootfs.sh target/dist/basalt /image \
    && mkdir -p /volumes/data

FROM scratch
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
