# An image with the broker and the time zones, built from source. `release` packs one with the same settings
# (image.json) without Docker, and with profile-guided optimization. In the root of the workspace:
#
#   docker build -f broker/packaging/Dockerfile -t localhost/vltava .
#   docker run -d --name vltava -p 127.0.0.1:9092:9092 -v vltava:/data localhost/vltava
#   docker exec vltava vltava topic create rivers
#
# Podman takes the same commands; `podman build` needs `--format docker` to keep the health check.
#
# Clients on this host connect to localhost:9092, containers on the same network to vltava:9092. The
# network must come from `docker network create` or Compose: the default one does not resolve names.
# For clients on other machines, or another port, change -p and set VLTAVA_ADVERTISE_EXTERNAL=HOST:PORT.
# VLTAVA_ADVERTISE overrides the address on every network.
# Every key of `vltava settings` can be set like that: -e VLTAVA_NUM_PARTITIONS=4.
FROM rust:1.100-slim-bookworm AS build
WORKDIR /src
COPY . .
# Linked statically, so that the image needs no library. Without an explicit target, the flags
# would also apply to build scripts and procedural macros.
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    target=$(rustc --print host-tuple) && mkdir /data \
    && RUSTFLAGS='-C target-feature=+crt-static --cfg getrandom_backend="linux_getrandom"' \
    cargo build --locked --profile dist --target "$target" -p vltava-cli \
    && strip -o /usr/local/bin/vltava "target/$target/dist/vltava"

FROM scratch
COPY --from=build /usr/local/bin/vltava /usr/local/bin/
COPY --from=build /usr/share/zoneinfo /usr/share/zoneinfo
# A host directory mounted at /data must belong to this user.
COPY --from=build --chown=10001:10001 /data /data
USER 10001:10001
VOLUME /data
ENV PATH=/usr/local/bin
ENV VLTAVA_DATA_DIR=/data VLTAVA_LISTEN=0.0.0.0:9092 VLTAVA_ADVERTISE_EXTERNAL=localhost:9092
EXPOSE 9092
HEALTHCHECK --start-period=60s CMD ["vltava", "health", "--admin=127.0.0.1:9644"]
ENTRYPOINT ["vltava"]
CMD ["serve"]
