# Two static binaries on a small base, as a user without rights. Build it from the
# top of the repository: docker build -f deploy/Dockerfile -t writ .
FROM golang:1.26 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 go build -trimpath -buildvcs=false -ldflags='-s -w' -o /out/writ ./cmd/writ
RUN CGO_ENABLED=0 go -C cmd/writ-policy build -trimpath -buildvcs=false -ldflags='-s -w' -o /out/writ-policy .

# A shell is here for the start script of deploy/kubernetes alone.
FROM alpine:3.22
RUN addgroup -g 65532 writ && adduser -D -H -u 65532 -G writ writ \
 && install -d -m 0700 -o writ -g writ /var/lib/writ /var/lib/writ-key
COPY --from=build /out/writ-policy /usr/local/bin/writ-policy
COPY --from=build /out/writ /usr/local/bin/writ
USER 65532:65532
ENV WRIT_DATA_DIR=/var/lib/writ/data \
    WRIT_NODE_KEY=/var/lib/writ-key/node.key \
    WRIT_LISTEN=0.0.0.0:7480 \
    WRIT_LOG_FORMAT=json
VOLUME ["/var/lib/writ", "/var/lib/writ-key"]
EXPOSE 7480 7481 9480
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=6s --start-period=30s --retries=3 \
  CMD ["/usr/local/bin/writ", "doctor", "--ready", "127.0.0.1:7480"]
ENTRYPOINT ["/usr/local/bin/writ"]
CMD ["serve"]
