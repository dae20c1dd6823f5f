# The sidecar image. After `make release`:
#   docker build --file proxy/packaging/Dockerfile --tag maille-proxy target/release-bin
FROM scratch
COPY maille-proxy /usr/bin/
USER 2740
ENTRYPOINT ["/usr/bin/maille-proxy"]
