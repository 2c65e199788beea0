# From the repository's root: docker build --file deploy/Dockerfile --tag slotcast:0.8.0 .
# With --build-arg PGO=no it builds without profile guidance: sooner, but a slower server.

FROM rust:1.100-bookworm AS build
ARG PGO=yes
# For scripts/pgo; Debian's Python is too old.
COPY --from=python:3.15-bookworm /usr/local /usr/local
# The tools of scripts/pgo. Should one of them not install, scripts/build-server says so and builds without a profile.
RUN case "$PGO" in \
        yes) apt-get update && apt-get install --yes --no-install-recommends openssl; \
            rustup component add llvm-tools || true ;; \
        no) ;; \
        *) echo "PGO must be yes or no" >&2; exit 1 ;; \
    esac
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/source/target \
    if [ "$PGO" = no ]; then binary=$(scripts/build-server --no-pgo); else binary=$(scripts/build-server); fi \
    && strip -o /slotcast "$binary"

FROM debian:bookworm-slim
# redis-cli, in which the manual gives an operator's commands.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends redis-tools \
    && rm -rf /var/lib/apt/lists/*
RUN groupadd --gid 10001 slotcast \
    && useradd --uid 10001 --gid 10001 --no-log-init --no-create-home --home-dir /data --shell /usr/sbin/nologin slotcast \
    && install -d -o 10001 -g 10001 /data
COPY --from=build /slotcast /usr/local/bin/slotcast
COPY --chmod=755 deploy/container/entrypoint /usr/local/bin/slotcast-entrypoint
COPY --chmod=755 deploy/container/healthcheck /usr/local/bin/slotcast-healthcheck
COPY LICENSE /usr/share/doc/slotcast/LICENSE
ENV SLOTCAST_METRICS_PORT=9121
# By number, so that Kubernetes can tell that it is not root.
USER 10001:10001
WORKDIR /data
VOLUME /data
EXPOSE 6379 9121
HEALTHCHECK --interval=5s --timeout=3s --start-period=5m --retries=3 CMD ["slotcast-healthcheck"]
ENTRYPOINT ["slotcast-entrypoint"]
