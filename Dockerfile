# An image with only the static CLI and root certificates. Build it with `docker build -t lockkeeper .`, and use it in
# your own image:
#
#   COPY --from=lockkeeper /lockkeeper /usr/local/bin/
FROM rust:1.100-alpine AS build
RUN apk add --no-cache ca-certificates musl-dev
WORKDIR /source
COPY . .
RUN cargo build --release --locked -p lockkeeper-cli

FROM scratch
COPY --from=build /source/target/release/lockkeeper /
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
# The root folder is included, so that a pod's command or probe finds `lockkeeper`.
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/
USER 65532:65532
ENTRYPOINT ["/lockkeeper"]
