# Loggos in a container: built from this checkout, runs as an ordinary user, keeps everything under /data.
FROM docker.io/library/rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
# The caches keep the dependencies, downloaded and compiled, for the next build. Cargo goes by modification times, so
# without `touch` it would take an older checkout for what it has compiled already.
ARG TARGETARCH
RUN --mount=type=cache,id=loggos-registry,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,id=loggos-target-$TARGETARCH,target=/src/target,sharing=locked \
    find . -path ./target -prune -o -type f -exec touch {} + \
    && cargo build --profile dist --locked --bin loggos \
    && packaging/image-root target/dist/loggos /image \
    && packaging/kafka-image/root target/dist/loggos /kafka-image

# `--target kafka`: a replacement for the images of Kafka and ZooKeeper, with a shell, their paths and their user id.
FROM docker.io/library/debian:bookworm-slim AS kafka
RUN apt-get update && apt-get install -y --no-install-recommends netcat-openbsd && rm -rf /var/lib/apt/lists/*
COPY --from=build /kafka-image /
USER 1000:0
WORKDIR /var/lib/kafka/data
VOLUME /var/lib/kafka/data
EXPOSE 9092
HEALTHCHECK --interval=2s --timeout=3s --start-period=60s --retries=5 CMD ["loggos", "health"]
CMD ["/etc/kafka/docker/run"]

FROM scratch
COPY --from=build /image /
USER 999:999
WORKDIR /data
VOLUME /data
# Every option of `loggos serve` has a variable like these; `docker run --rm loggos serve --help` names them. Clients
# that come through a mapped port (-p 9092:9092) need -e LOGGOS_ADVERTISE=localhost:9092: only they know that name.
# An address without a host is every interface: IPv4, and IPv6 too if the container has only that.
ENV PATH=/usr/local/bin \
    LOGGOS_DATA_DIR=/data \
    LOGGOS_LISTEN=:9092 \
    LOGGOS_COORDINATOR_LISTEN=:2181 \
    LOGGOS_PEER_LISTEN=:2888 \
    LOGGOS_HTTP_LISTEN=:9644
EXPOSE 9092 2181 2888 3888 9644
HEALTHCHECK --interval=2s --timeout=3s --start-period=60s --retries=5 CMD ["loggos", "health"]
ENTRYPOINT ["loggos"]
CMD ["serve"]
