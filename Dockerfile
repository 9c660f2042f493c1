# An image with only the static CLI. Build it with `docker build -t lockkeeper .`, and use it in your own image:
#
#   COPY --from=lockkeeper /lockkeeper /usr/local/bin/
FROM rust:1-alpine AS build
RUN apk add --no-cache musl-dev
WORKDIR /source
COPY . .
RUN cargo build --release --locked -p lockkeeper-cli

FROM scratch
COPY --from=build /source/target/release/lockkeeper /
USER 65532:65532
ENTRYPOINT ["/lockkeeper"]
