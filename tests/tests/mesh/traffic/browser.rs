//! `maille dashboard` in headless Chromium. The steps in the browser are in `tests/browser`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::application::Application;
use maille_tests::binaries::{Binaries, repository};
use maille_tests::gateway::{http_route, prefix_rule};
use maille_tests::mesh::{NAMESPACE, object, route, send_line, service};
use maille_tests::process::run;
use maille_tests::reporters::SyntheticMesh;
use maille_tests::sidecar::SidecarSpec;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::dashboard::Dashboard;
use super::fixture::Fixture;
use super::user::User;
use crate::security::admin_roles::issue_certificate;

/// Chromium shares two cores with other tests.
const BROWSER_TIMEOUT: Duration = Duration::from_secs(240);
/// The pause between two rounds of requests.
const REQUEST_INTERVAL: Duration = Duration::from_millis(250);
/// Markup and a terminal escape. HTTP libraries refuse to send this path.
const HOSTILE_REQUEST: &str = "GET /x<script>alert(1)</script> HTTP/1.1\r\nhost: api\r\nconnection: close\r\n\
    user-agent: <script>alert(2)</script><img src=x onerror=alert(3)>\u{9b}2J\r\n\r\n";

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

/// Sends the requests over and over, and a hostile one to `hostile`. Returns only an error.
async fn keep_sending(
    requests: &[(SocketAddr, &str)],
    hostile: Option<SocketAddr>,
) -> anyhow::Result<()> {
    let mut rounds = tokio::time::interval(REQUEST_INTERVAL);
    loop {
        rounds.tick().await;
        if let Some(address) = hostile {
            let mut connection = TcpStream::connect(address).await?;
            connection.write_all(HOSTILE_REQUEST.as_bytes()).await?;
            connection.read_to_end(&mut Vec::new()).await?;
        }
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
    let admin = Dashboard::start(&fixture.admin()).await?;
    let viewer = Dashboard::start(&User::new(cluster, &viewer)).await?;
    let urls = [&*admin.url, &viewer.url];
    tokio::select! {
        result = browse("small-mesh.js", &urls) => result,
        result = keep_sending(&requests, Some(api)) => result,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_page_names_the_route_that_broke_a_service() -> anyhow::Result<()> {
    // The default reporting interval, which is most of the time that a user waits.
    let mut fixture = Fixture::start_with(1, 10).await?;
    let _stable = fixture.add_server("api", "http").await?;
    let _canary = fixture.add_server("api-next", "http").await?;
    let _search = fixture.add_server("search", "http").await?;
    let [api, search] = fixture.add_client("web", ["api", "search"]).await?;
    let backend = |name: &str, weight: u32| json!({"name": name, "port": 80, "weight": weight});
    let split = route(
        "api",
        &json!([{"backendRefs": [backend("api", 3), backend("api-next", 1)]}]),
    );
    fixture.apply(&split).await?;
    fixture
        .apply(&service("retired", "retired", "http").to_string())
        .await?;
    let broken = json!({
        "parentRefs": [{"kind": "Service", "name": "search"}],
        "rules": [{"backendRefs": [backend("search", 1), backend("retired", 1)]}],
    });
    let file = fixture.cluster.path().join("broken.yaml");
    std::fs::write(&file, object("HTTPRoute", "search-migration", &broken))?;

    let dashboard = Dashboard::start(&fixture.admin()).await?;
    let cli = Binaries::get().cli().display().to_string();
    let apply = fixture
        .admin()
        .arguments(&format!("apply -f {}", file.display()));
    let mut arguments = vec![&*dashboard.url, &cli];
    arguments.extend(apply.iter().map(String::as_str));
    let requests = [
        (api, "GET /items"),
        (api, "GET /items/7"),
        (search, "GET /"),
        (search, "GET /"),
    ];
    tokio::select! {
        result = browse("bad-route.js", &arguments) => result,
        // The hostile request is rejected, and the split could give the canary mostly those.
        result = keep_sending(&requests, None) => result,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_page_stays_true_during_an_incident() -> anyhow::Result<()> {
    let mut fixture = Fixture::start_with(3, 1).await?;
    fixture.pins_sidecars = false;
    let mut applications = Vec::new();
    for name in ["api", "api-v2", "greeter"] {
        applications.push(fixture.add_server(name, "http").await?);
    }
    let web = Application::start("web").await?;
    let plan = SidecarSpec::server(NAMESPACE, "web", "http", web.address());
    let [api, greeter] = fixture.add_client_with(plan, ["api", "greeter"]).await?;
    let site = fixture.add_gateway().await?;
    let backend = |name: &str, weight: u32| json!({"name": name, "port": 80, "weight": weight});
    let deny = |name: &str, app: &str, rule: Value| {
        let selector = json!({"matchLabels": {"app": app}});
        let spec = json!({"selector": selector, "action": "Deny", "rules": [rule]});
        object("AuthorizationPolicy", name, &spec)
    };
    let split = json!([{"backendRefs": [backend("api", 9), backend("api-v2", 1)]}]);
    let objects = [
        service("web", "web", "http").to_string(),
        route("api", &split),
        http_route("site", &[prefix_rule("/", "web")]),
        deny(
            "no-private",
            "web",
            json!({"to": [{"paths": ["/private*"]}]}),
        ),
    ];
    fixture.apply(&objects.join("\n---\n")).await?;
    let file = fixture.cluster.path().join("deny.yaml");
    std::fs::write(&file, deny("no-web", "greeter", json!({})))?;

    let mut apply = vec![Binaries::get().cli().display().to_string()];
    apply.extend(
        fixture
            .admin()
            .arguments(&format!("apply -f {}", file.display())),
    );
    let mut controllers = BTreeMap::new();
    for controller in &fixture.cluster.controllers {
        controllers.insert(&controller.name, controller.pid()?);
    }
    let dashboard = Dashboard::start(&fixture.admin()).await?;
    let scene = json!({
        "dashboard": dashboard.url, "site": format!("http://{site}"), "deny": apply,
        "gateway": fixture.sidecars["edge-maille"].pid()?, "controllers": controllers,
    });
    let scene = scene.to_string();
    let arguments = [&*scene];
    tokio::select! {
        result = browse("incident.js", &arguments) => result,
        result = serve_pages(site, api, greeter) => result,
    }
}

/// Acts as a site's visitor and as its frontend, whose pages fail if the greeter does. Returns only
/// an error.
async fn serve_pages(site: SocketAddr, api: SocketAddr, greeter: SocketAddr) -> anyhow::Result<()> {
    let mut rounds = tokio::time::interval(REQUEST_INTERVAL);
    loop {
        rounds.tick().await;
        for _ in 0..5 {
            send_line(api, "GET /").await?;
        }
        let is_greeted = send_line(greeter, "GET /").await?.status == 200;
        let status = if is_greeted { 200 } else { 502 };
        // The incident kills the gateway.
        drop(send_line(site, &format!("GET / x-reply-status={status}")).await);
    }
}

/// In CI, the tests above cover the dashboard.
mod full_tier {
    use anyhow::Context;
    use maille_tests::wait;
    use xds_api::maille::v1::ProxiesRequest;

    use super::super::fixture::TIMEOUT;
    use super::*;

    /// Longer than the time before a failure in which the dashboard looks for its cause.
    const FAILURE_AGE: Duration = Duration::from_secs(130);

    #[tokio::test(flavor = "multi_thread")]
    async fn a_change_is_still_blamed_after_a_failover() -> anyhow::Result<()> {
        let mut fixture = Fixture::start_with(3, 1).await?;
        fixture.pins_sidecars = false;
        let _api = fixture.add_server("api", "http").await?;
        let [api] = fixture.add_client("web", ["api"]).await?;
        let dashboard = Dashboard::start(&fixture.admin()).await?;
        let scenario = async {
            let target = json!({"kind": "Service", "name": "api"});
            let spec = json!({"targetRef": target, "abort": {"percent": 50, "httpStatus": 503}});
            fixture
                .apply(&object("FaultPolicy", "outage", &spec))
                .await?;
            tokio::time::sleep(FAILURE_AGE).await;

            let cluster = &mut fixture.cluster;
            let mut admin = cluster.any_admin().await?;
            let proxies = admin.proxies(ProxiesRequest::default()).await?.into_inner();
            let web = proxies.proxies.iter().find(|it| it.node == "shop/web");
            let name = &web.context("web is not connected")?.controller;
            let index = cluster.controllers.iter().position(|it| it.name == *name);
            cluster.kill(index.context("no such controller")?).await?;
            // The resent reports must leave the window.
            tokio::time::sleep(Duration::from_secs(15)).await;
            wait::until_slow("the page blames the policy", TIMEOUT, async || {
                let page = dashboard.page("graph?window=10").await?;
                let cause = page.split("Began after").nth(1).context("no cause")?;
                let cause = cause.split("</li>").next().unwrap_or_default();
                ensure!(cause.contains("FaultPolicy shop/outage created"), "{cause}");
                anyhow::Ok(())
            })
            .await
        };
        let requests = [(api, "GET /")];
        tokio::select! {
            result = scenario => result,
            result = keep_sending(&requests, None) => result,
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn two_hundred_services_stay_readable() -> anyhow::Result<()> {
        let fixture = Fixture::start_with(1, 5).await?;
        let cluster = &fixture.cluster;
        let _mesh = SyntheticMesh::start(cluster, 10, 200, 400).await?;
        let dashboard = Dashboard::start(&fixture.admin()).await?;
        browse("large-mesh.js", &[&dashboard.url]).await
    }
}
