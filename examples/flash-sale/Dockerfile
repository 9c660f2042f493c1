# The image for compose.yaml, with the programs `lockkeeper` and `flash-sale`.
FROM rust:1.100-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked -p lockkeeper-cli -p flash-sale

FROM debian:bookworm-slim
# curl runs the health checks.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates curl \
    && rm -rf /var/lib/apt/lists/* \
    && install -d -o nobody /data
COPY --from=build /source/target/release/lockkeeper /source/target/release/flash-sale /usr/local/bin/
USER nobody
CMD ["lockkeeper", "--help"]
