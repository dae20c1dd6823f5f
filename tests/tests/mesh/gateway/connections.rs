//! `TCPRoute` and `TLSRoute` on a gateway, with passthrough and termination on one port.

use anyhow::ensure;
use maille_tests::gateway::{EdgeClient, listener, parent, unmeshed_service};
use maille_tests::mesh::{HOST, NAMESPACE, object, service};
use maille_tests::sidecar::SidecarSpec;
use maille_tests::tls::{self, client_hello, exchange};
use maille_tests::{ports, wait};
use serde_json::{Value, json};

use super::fixture::{Fixture, SECRET, TIMEOUT};

/// The hostname of the passthrough listener, and that of its only route.
const WILDCARD: &str = "*.vault.test";
const VAULT: &str = "eu.vault.test";

fn route_spec(listener: &str, backend: &str) -> Value {
    let mut parent = parent();
    parent["sectionName"] = json!(listener);
    json!({"parentRefs": [parent], "rules": [{"backendRefs": [{"name": backend, "port": 80}]}]})
}

fn tls_route(listener: &str, hostname: &str, backend: &str) -> String {
    let mut spec = route_spec(listener, backend);
    spec["hostnames"] = json!([hostname]);
    object("TLSRoute", listener, &spec)
}

pub(super) async fn check_tcp_and_tls_routes(fixture: &mut Fixture) -> anyhow::Result<()> {
    // The application speaks HTTP, but the mesh treats its port as opaque.
    let database = SidecarSpec::server(NAMESPACE, "db", "tcp", ports::free());
    fixture.mesh.add_server(database).await?;
    let tcp = EdgeClient::http(ports::free());
    let secure = EdgeClient::https(ports::free(), fixture.authority.client_config(None)?);
    let terminate = json!({"mode": "Terminate", "certificateRefs": [{"name": SECRET}]});
    for (name, hostname, settings) in [
        ("terminate", HOST, terminate),
        ("passthrough", WILDCARD, json!({"mode": "Passthrough"})),
    ] {
        let mut listener = listener(name, "TLS", secure.address.port());
        listener["hostname"] = json!(hostname);
        listener["tls"] = settings;
        fixture.add_listener(listener);
    }
    let objects = [
        fixture.add_listener(listener("tcp", "TCP", tcp.address.port())),
        service("db", "db", "tcp").to_string(),
        unmeshed_service("vault", "tls", tls::server("vault").await?),
        object("TCPRoute", "tcp", &route_spec("tcp", "db")),
        tls_route("terminate", HOST, "db"),
        tls_route("passthrough", VAULT, "vault"),
    ];
    fixture.apply(&objects).await?;

    for client in [&tcp, &secure] {
        let echoed = client.await_status("GET /a/../b", 200).await?.echoed()?;
        let found = [
            echoed.field("server"),
            echoed.field("path"),
            echoed.header("x-forwarded-for"),
        ];
        ensure!(found == ["db", "/a/../b", ""], "not opaque: {echoed:?}");
    }
    wait::until("the handshake is passed through", TIMEOUT, async || {
        let response = exchange(secure.address, &client_hello(VAULT)?).await?;
        ensure!(response == "vault", "the response is {response:?}");
        anyhow::Ok(())
    })
    .await?;
    for name in ["us.vault.test", "unknown.test"] {
        let response = exchange(secure.address, &client_hello(name)?).await?;
        // A TLS alert has seven bytes.
        let is_rejected = response != "vault" && response.len() <= 7;
        ensure!(is_rejected, "{name} got {response:?}");
    }
    Ok(())
}
