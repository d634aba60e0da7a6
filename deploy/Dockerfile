# syntax=docker/dockerfile:1
# The image contains one static program and no operating system. Build it in the root folder of the project:
#   docker build -f deploy/Dockerfile -t durahub --build-arg BUILD_COMMIT="$(git rev-parse HEAD)" .
# `deploy/check-image` builds and tests the same file system on a machine without a container engine.

FROM rust:1.95.0-slim-bookworm AS build
# The build of the allocator (jemalloc) needs make. The training needs the others.
RUN apt-get update && apt-get install -y --no-install-recommends make curl openssl && rm -rf /var/lib/apt/lists/* \
    && rustup component add llvm-tools
WORKDIR /src
COPY . .
# `durahub --version` shows this commit.
ARG BUILD_COMMIT
# With BUILD_OPTIONS=--without-training, the build takes half the time, and the program needs more CPU time.
ARG BUILD_OPTIONS
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target,sharing=locked \
    program="$(deploy/build-program ${BUILD_OPTIONS:-})" && deploy/image-root "$program" /image

# The image does not contain the debug information of the program. This build stage provides it as a separate file. With
# this file, a backtrace shows source lines (docs/recovery.md#a-panic). This command writes the file to a folder. It needs
# the build arguments of the image, or Docker builds another program:
#   docker build -f deploy/Dockerfile --target debug --output FOLDER --build-arg BUILD_COMMIT="$(git rev-parse HEAD)" .
FROM scratch AS debug
COPY --from=build /image/durahub.debug /

FROM scratch
COPY --from=build /image/root /
COPY --from=build --chown=65532:65532 /image/data /data
# The user id must be a number. With a name, Kubernetes cannot check that the user is not root (runAsNonRoot).
USER 65532:65532
# Variables win over a configuration file. To change the folder or an address, set its variable or its flag.
# The node starts only with a choice of authentication, such as DURAHUB_AUTH_MODE=none for an open server.
ENV PATH=/usr/bin \
    DURAHUB_DATA_DIR=/data/durahub \
    DURAHUB_GRPC_ADDR=0.0.0.0:8080 \
    DURAHUB_HTTP_ADDR=0.0.0.0:8082 \
    DURAHUB_PEER_ADDR=0.0.0.0:8083 \
    RUST_BACKTRACE=1
WORKDIR /data
VOLUME /data
EXPOSE 8080 8082 8083
STOPSIGNAL SIGTERM
# The health check only tests whether the process answers, not whether the node is ready. Docker Swarm restarts
# unhealthy containers, but a restart does not help a node that waits for the other nodes.
HEALTHCHECK --interval=10s --timeout=6s --start-period=30s --retries=6 CMD ["/durahub", "health", "--live"]
ENTRYPOINT ["/durahub"]
CMD ["serve"]
