# The controller image. It includes the CLI for use with `kubectl exec`. After `make release`:
#   docker build --file controller/packaging/Dockerfile --tag maille-controller target/release-bin
FROM debian:12-slim AS roots
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates

FROM scratch
COPY maille-controller maille /usr/bin/
COPY copyright /usr/share/doc/maille-controller/
# The system roots, for JWT issuers, ACME servers and Vault.
COPY --from=roots /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=roots /usr/share/doc/ca-certificates/copyright /usr/share/doc/ca-certificates/
COPY --from=roots /usr/share/common-licenses /usr/share/common-licenses
USER 2741
ENTRYPOINT ["/usr/bin/maille-controller"]
