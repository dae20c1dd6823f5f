//! The loads from which `cli/packaging/pgo` records a profile. The compiler optimizes all other
//! code for size, so the loads cover the gateway too. They must not include those of
//! `comparison::untrained`.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use maille_tests::gateway::{
    EdgeClient, GATEWAY, HttpVersion, TestAuthority, gateway_spec, http_route, https_listener,
    prefix_rule, unmeshed_service,
};
use maille_tests::mesh::{HOST, NAMESPACE, object};
use maille_tests::ports;
use maille_tests::sidecar::{Sidecar, SidecarSpec};

use crate::cases;
use crate::maille::{self, Maille};
use crate::pair::Addresses;

const LOAD_DURATION: Duration = Duration::from_secs(3);
const GATEWAY_CONNECTIONS: usize = 16;
/// A gateway's client reconnects after this many requests, so that handshakes are in the profile.
const REQUESTS_PER_CONNECTION: usize = 100;
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends every load through a pair of sidecars, and HTTPS requests through a gateway.
pub(crate) async fn run(backend: Addresses) -> anyhow::Result<()> {
    let maille = maille::start(backend, "").await?;
    maille.pair.wait_until_ready(&cases::ALL).await?;
    for case in cases::ALL {
        maille.pair.measure(case, LOAD_DURATION).await?;
    }
    let gateway = train_gateway(&maille, backend).await?;
    // A process writes its counts only when it exits normally.
    for mut proxy in maille.sidecars.into_iter().chain([gateway]) {
        let process = proxy.process.take().context("a proxy is not running")?;
        let status = process.stop(STOP_TIMEOUT).await?;
        ensure!(status.success(), "{} exited: {status}", proxy.plan.name);
    }
    Ok(())
}

async fn train_gateway(maille: &Maille, backend: Addresses) -> anyhow::Result<Sidecar> {
    let (authority, address) = (TestAuthority::new("training root")?, ports::free());
    let spec = gateway_spec(&[https_listener("https", address.port(), &["site"])]);
    let objects = [
        unmeshed_service("backend", "http", backend.http1),
        authority.issue(HOST)?.secret(NAMESPACE, "site"),
        object("Gateway", GATEWAY, &spec),
        http_route("site", &[prefix_rule("/", "backend")]),
    ];
    maille.cluster.apply(&objects.join("\n---\n")).await?;
    let gateway = Sidecar::start(&maille.cluster, SidecarSpec::gateway(NAMESPACE, GATEWAY)).await?;
    let client = EdgeClient::https(address, authority.client_config(None)?);
    client.await_status("GET /", 200).await?;
    for version in [HttpVersion::Http1, HttpVersion::Http2] {
        let client = client.with_version(version);
        try_join_all((0..GATEWAY_CONNECTIONS).map(|_| send_requests(&client))).await?;
    }
    Ok(gateway)
}

async fn send_requests(client: &EdgeClient) -> anyhow::Result<()> {
    let started = Instant::now();
    while started.elapsed() < LOAD_DURATION {
        let mut connection = client.connect().await?;
        for _ in 0..REQUESTS_PER_CONNECTION {
            let response = connection.send_line("GET /bench").await?;
            ensure!(response.status == 200, "{response:?}");
        }
    }
    Ok(())
}
