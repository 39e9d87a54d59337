# A node without the packet path. `make image` builds the same without Docker. From the root of the repository:
#   docker build -f ops/container/Dockerfile --build-arg SMARTSWITCH_COMMIT="$(git rev-parse --short=8 HEAD)" -t smartswitch .
# This stage has Debian 12's compilers, so the binary needs no newer libraries than the image has.
FROM rust:1.100-bookworm AS build
WORKDIR /source
COPY . .
RUN ops/setup sockets
# For `--version`: the image is built without .git.
ARG SMARTSWITCH_COMMIT
RUN ROCKSDB_LIB_DIR="$(ops/rocksdb)" ROCKSDB_STATIC=1 cargo install --locked --no-default-features --path node --root /usr/local \
 && strip /usr/local/bin/smartswitch

FROM debian:bookworm-slim
# The Helm chart's scripts need curl and jq.
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates curl jq && rm -rf /var/lib/apt/lists/*
RUN useradd --uid 9311 --user-group --no-create-home smartswitch && install -d -o smartswitch -g smartswitch /var/lib/smartswitch
COPY --from=build /usr/local/bin/smartswitch /usr/local/bin/
COPY ops/container/node.toml /etc/smartswitch/
USER 9311
ENV STATE_DIRECTORY=/var/lib/smartswitch
VOLUME /var/lib/smartswitch
EXPOSE 11211 9311
HEALTHCHECK CMD ["smartswitch", "top", "--once", "--interval", "0.05"]
ENTRYPOINT ["smartswitch"]
CMD ["run", "--config", "/etc/smartswitch/node.toml"]
