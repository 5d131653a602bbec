# docker build -t isthmus .                             compiles from source
# docker build -t isthmus --build-arg BINARY=made .     uses ./isthmus, prebuilt with
#                                                       CGO_ENABLED=0 go build -trimpath -ldflags="-s -w" ./cmd/isthmus
# To use a Go module proxy, add --build-arg GOPROXY=URL. For FIPS 140-3 mode, add --build-arg GOFIPS140=v1.26.0.
ARG BINARY=build
ARG GO

# Dependabot updates only a tag that is written out. --build-arg GO=TAG selects another one.
FROM --platform=$BUILDPLATFORM golang:1.27 AS go

FROM --platform=$BUILDPLATFORM ${GO:+golang:}${GO:-go} AS build
WORKDIR /src
# The binary's version comes from git, so the context includes .git. A build from a URL omits it unless you pass
# --build-arg BUILDKIT_CONTEXT_KEEP_GIT_DIR=1.
COPY . .
ARG TARGETOS
ARG TARGETARCH
ARG GOPROXY
ARG GOFIPS140=off
# The cache mounts persist on the builder, so rebuilds are incremental.
RUN --mount=type=cache,target=/go/pkg/mod --mount=type=cache,target=/root/.cache/go-build \
    CGO_ENABLED=0 GOOS=$TARGETOS GOARCH=$TARGETARCH go build -trimpath -ldflags="-s -w" -o /out/isthmus ./cmd/isthmus && \
    go run ./deploy/release/licenses /out/isthmus >/out/LICENSES
# The CA bundle for "forward . tls://…".
RUN mkdir -p /out/etc/ssl/certs && cp /etc/ssl/certs/ca-certificates.crt /out/etc/ssl/certs/

# This stage downloads and runs nothing, so it has no CA bundle:
# "forward . tls://…" needs the image built from source, or a mounted bundle.
FROM scratch AS made
COPY isthmus /out/isthmus

FROM ${BINARY} AS chosen

FROM scratch
LABEL org.opencontainers.image.title=Isthmus \
      org.opencontainers.image.source=https://github.com/isthmus-dns/isthmus \
      org.opencontainers.image.licenses=Apache-2.0
COPY --from=chosen /out/ /
# No file capability for port 53: the watcher drops all capabilities, and a binary
# can't start with one that its container lacks. Container runtimes let
# any user bind low ports (net.ipv4.ip_unprivileged_port_start=0).
USER 65532:65532
ENTRYPOINT ["/isthmus"]
CMD ["help"]
