//! What a backend learns about the gateway and about the client, and what a client cannot forge.

use anyhow::ensure;
use maille_tests::gateway::{EdgeClient, HttpVersion};
use serde_json::json;

use super::fixture::Fixture;

const FORGED: &str = "GET / x-forwarded-for=203.0.113.1,203.0.113.2 x-forwarded-proto=https \
                      x-forwarded-host=forged.test";

/// The backend is `Strict`, so a response also shows that the gateway used mTLS.
pub(super) async fn check_identity_and_mesh_headers(fixture: &Fixture) -> anyhow::Result<()> {
    let line = "GET /real x-forwarded-client-cert=URI=forged maille-client=forged maille-port=81 \
                maille-method=DELETE maille-line=forged maille-future=forged";
    for client in [&fixture.http, &fixture.https] {
        for version in [HttpVersion::Http1, HttpVersion::Http2] {
            let mut connection = client.with_version(version).connect().await?;
            let response = fixture.check(&mut connection, [line, ""], 200).await?;
            let (echoed, body) = (response.echoed()?, &response.body);
            let identity = echoed.header("x-forwarded-client-cert");
            ensure!(identity.contains(&fixture.proxy.identity()), "{body}");
            ensure!(
                !body.contains("forged") && !body.contains("\"maille-"),
                "{version:?}: a mesh header passed: {body}"
            );
            let start_line = [echoed.field("method"), echoed.field("path")];
            ensure!(start_line == ["GET", "/real"], "{version:?}: {body}");
        }
    }
    Ok(())
}

/// Returns the `X-Forwarded-For`, `-Proto` and `-Host` that the application received.
async fn forwarded(client: &EdgeClient, line: &str) -> anyhow::Result<[String; 3]> {
    let echoed = client.send_line(line).await?.echoed()?;
    let header = |name: &str| echoed.header(&format!("x-forwarded-{name}"));
    Ok(["for", "proto", "host"].map(|name| header(name).replace(' ', "")))
}

pub(super) async fn check_forwarded_headers(fixture: &Fixture) -> anyhow::Result<()> {
    let (http, https) = (&fixture.http, &fixture.https);
    // The address before the trusted one is the client's own claim.
    let trusted = "203.0.113.2,127.0.0.1";
    for (hops, client, line, expected) in [
        (0, https, "GET /", ["127.0.0.1", "https", "service.test"]),
        (0, http, FORGED, ["127.0.0.1", "http", "service.test"]),
        (1, http, FORGED, [trusted, "https", "forged.test"]),
        (1, http, "GET /", ["127.0.0.1", "http", "service.test"]),
    ] {
        fixture.set_parameters(json!({"trustedHops": hops})).await?;
        let found = forwarded(client, line).await?;
        ensure!(found == expected, "{hops} hops, `{line}`: {found:?}");
    }

    // A policy sees the address that the trusted proxy appended, and not the client's own claim.
    let rules = json!([{"from": [{"networks": ["203.0.113.2/32"]}]}]);
    fixture.deny(&rules).await?;
    for (hops, addresses, status) in [
        (1, "203.0.113.1,203.0.113.2", 403),
        (1, "203.0.113.2,203.0.113.1", 200),
        (2, "203.0.113.2,203.0.113.1", 403),
        (0, "203.0.113.2", 200),
    ] {
        fixture.set_parameters(json!({"trustedHops": hops})).await?;
        let line = format!("GET / x-forwarded-for={addresses}");
        let mut connection = http.connect().await?;
        fixture.check(&mut connection, [&line, ""], status).await?;
    }
    fixture.remove_denial().await
}

pub(super) async fn check_proxy_protocol(fixture: &Fixture) -> anyhow::Result<()> {
    let text = b"PROXY TCP4 203.0.113.7 192.0.2.1 40000 443\r\n".to_vec();
    // The signature, PROXY over TCP and IPv4, the length, and the same addresses and ports.
    let mut binary = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c".to_vec();
    binary.extend([203, 0, 113, 7, 192, 0, 2, 1, 0x9c, 0x40, 0x01, 0xbb]);
    let behind_balancer = |client: &EdgeClient, header: &[u8]| EdgeClient {
        preamble: header.to_vec(),
        ..client.clone()
    };
    check_rejected(fixture, &behind_balancer(&fixture.http, &text)).await?;

    let parameters = json!({"proxyProtocol": true});
    fixture.set_parameters(parameters).await?;
    for client in [&fixture.http, &fixture.https] {
        for header in [&text, &binary] {
            let [address, ..] = forwarded(&behind_balancer(client, header), FORGED).await?;
            ensure!(address == "203.0.113.7", "the client is {address}");
        }
        check_rejected(fixture, client).await?;
    }
    fixture.set_parameters(json!({})).await
}

/// Checks that a client's request does not reach the application.
async fn check_rejected(fixture: &Fixture, client: &EdgeClient) -> anyhow::Result<()> {
    let result = client.send_line("GET / x-key=rejected").await;
    let received = fixture.mesh.application("one").attempts("rejected");
    ensure!(received == 0, "the request was forwarded: {result:?}");
    Ok(())
}
