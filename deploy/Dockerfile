# flotilla in an image of one static file and root certificates, for linux/amd64 and linux/arm64. From the repository's root:
#
#   docker build -f deploy/Dockerfile -t flotilla .
#   docker buildx build -f deploy/Dockerfile --platform linux/amd64,linux/arm64 -t flotilla .
#
# The build runs on the builder's own platform and cross-compiles, without emulation.
FROM --platform=$BUILDPLATFORM golang:1.27 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG TARGETOS TARGETARCH
RUN CGO_ENABLED=0 GOOS=${TARGETOS:-linux} GOARCH=${TARGETARCH} go build -trimpath -ldflags='-s -w' -o /out/flotilla ./cmd/flotilla \
 && mkdir /out/data

FROM scratch
COPY --from=build /out/flotilla /flotilla
# Root certificates for HTTPS upstreams, and their licence.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build /usr/share/doc/ca-certificates/copyright /licenses/CA-CERTIFICATES
# A new volume takes its owner from this directory.
COPY --from=build --chown=65532:65532 /out/data /data
USER 65532:65532
ENV FLOTILLA_DATA=/data
VOLUME /data
EXPOSE 5000 5001 5002/tcp 5002/udp
ENTRYPOINT ["/flotilla"]
CMD ["serve"]
