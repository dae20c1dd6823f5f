//! `maille dashboard` in headless Chromium. The steps in the browser are in `tests/browser`.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::binaries::{Binaries, repository};
use maille_tests::cluster::Cluster;
use maille_tests::mesh::send_line;
use maille_tests::process::{Process, run};
use maille_tests::reporters::SyntheticMesh;
use maille_tests::sidecar::SidecarSpec;
use maille_tests::wait;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::fixture::{Fixture, TIMEOUT};
use crate::admin_roles::issue_certificate;

/// Chromium shares two cores with other tests.
const BROWSER_TIMEOUT: Duration = Duration::from_secs(240);
/// The pause between two rounds of requests.
const REQUEST_INTERVAL: Duration = Duration::from_millis(250);
/// Markup and a terminal escape. HTTP libraries refuse to send this path.
const HOSTILE_REQUEST: &str = "GET /x<script>alert(1)</script> HTTP/1.1\r\nhost: api\r\nconnection: close\r\n\
    user-agent: <script>alert(2)</script><img src=x onerror=alert(3)>\u{9b}2J\r\n\r\n";

/// Starts a dashboard with the credentials in `admin`, and returns it with its URL.
async fn dashboard(
    cluster: &Cluster,
    name: &str,
    admin: &Path,
) -> anyhow::Result<(Process, String)> {
    let arguments = ["--admin", &*admin.to_string_lossy(), "dashboard"].map(str::to_owned);
    let process = Process::start(name, cluster.path(), &Binaries::get().cli(), &arguments)?;
    let url = wait::until("the dashboard prints its URL", TIMEOUT, async || {
        let log = process.log();
        let url = log
            .lines()
            .find(|line| line.starts_with("http://127.0.0.1:"));
        url.map(str::to_owned).context(log)
    });
    let url = url.await?;
    Ok((process, url))
}

async fn browse(script: &str, urls: &[&str]) -> anyhow::Result<()> {
    let script = repository("tests/browser").join(script);
    let script = script.to_string_lossy();
    let output = run(
        Path::new("node"),
        &[&[&*script], urls].concat(),
        BROWSER_TIMEOUT,
    )
    .await?;
    ensure!(output.code == Some(0), "{}{}", output.stdout, output.stderr);
    Ok(())
}

/// Sends the requests over and over, and a hostile one to `api`. Returns only an error.
async fn keep_sending(requests: &[(SocketAddr, &str)], api: SocketAddr) -> anyhow::Result<()> {
    let mut rounds = tokio::time::interval(REQUEST_INTERVAL);
    loop {
        rounds.tick().await;
        let mut connection = TcpStream::connect(api).await?;
        connection.write_all(HOSTILE_REQUEST.as_bytes()).await?;
        connection.read_to_end(&mut Vec::new()).await?;
        for (listen, line) in requests {
            send_line(*listen, line).await?;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clicks_lead_from_the_graph_to_a_failing_request() -> anyhow::Result<()> {
    let mut fixture = Fixture::start().await?;
    let _api = fixture.add_server("api", "http").await?;
    let _search = fixture.add_server("search", "http").await?;
    let vault = Application::start("vault").await?;
    let plan = SidecarSpec::server("bank", "vault", "http", vault.address());
    fixture.add_service(plan, "http").await?;
    let [api, search, vault] = fixture
        .add_client("web", ["api", "search", "bank/vault"])
        .await?;
    let [intruder] = fixture.add_client("intruder", ["api"]).await?;
    fixture.deny_admin_path().await?;
    let requests = [
        (
            api,
            "GET /checkout?card=s3cret authorization=s3cret x-reply-status=500",
        ),
        (api, "GET /checkout"),
        (api, "GET /users/7"),
        (search, "GET /"),
        (vault, "GET /"),
        (intruder, "GET /admin"),
    ];

    let cluster = &fixture.cluster;
    let viewer = issue_certificate(
        cluster,
        "viewer",
        &["--role", "viewer", "--namespace", "shop"],
    )
    .await?;
    let (_first, admin) =
        dashboard(cluster, "admin-dashboard", cluster.credentials.directory()).await?;
    let (_second, viewer) = dashboard(cluster, "viewer-dashboard", &viewer).await?;
    let urls = [&*admin, &viewer];
    tokio::select! {
        result = browse("small-mesh.js", &urls) => result,
        result = keep_sending(&requests, api) => result,
    }
}

/// In CI, the test above covers the dashboard.
mod full_tier {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn two_hundred_services_stay_readable() -> anyhow::Result<()> {
        let fixture = Fixture::start_with(1, 5).await?;
        let cluster = &fixture.cluster;
        let _mesh = SyntheticMesh::start(cluster, 10, 200, 400).await?;
        let (_dashboard, url) =
            dashboard(cluster, "dashboard", cluster.credentials.directory()).await?;
        browse("large-mesh.js", &[&url]).await
    }
}
