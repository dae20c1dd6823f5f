//! `maille tap`: its filters, what it hides, and who may use it.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use maille_tests::mesh::{NAMESPACE, route, send_line};
use maille_tests::wait;
use serde_json::json;

use super::fixture::{Fixture, TIMEOUT, send};
use super::live::LiveCommand;
use super::user::User;
use crate::clients::csds::issue_viewer_certificate;

#[tokio::test(flavor = "multi_thread")]
async fn a_tap_filters_hides_values_and_needs_its_own_permission() -> anyhow::Result<()> {
    let mut fixture = Fixture::start().await?;
    let _api = fixture.add_server("api", "http").await?;
    let [caller] = fixture.add_client("caller", ["api"]).await?;
    let [other] = fixture.add_client("other", ["api"]).await?;
    fixture.deny_admin_path().await?;
    check_filters(&fixture.admin(), caller, other).await?;
    check_service_ports(&fixture, caller).await?;
    check_errors_agree_with_stat(&fixture, caller).await?;
    check_hidden_values(&fixture, caller).await?;
    check_permission_and_audit(&fixture).await
}

async fn check_filters(admin: &User, caller: SocketAddr, other: SocketAddr) -> anyhow::Result<()> {
    let denied =
        json!({"path": "/admin", "status": 403, "denied": true, "policy": "shop/no-admin"});
    let cases = [
        ("--status 5xx", json!({"path": "/broken", "status": 500})),
        ("--status 404", json!({"path": "/missing"})),
        ("--slower-than 1s", json!({"path": "/slow"})),
        ("--denied", denied),
        ("--path /orders", json!({"path": "/orders/7"})),
        ("--method post", json!({"method": "POST"})),
        (
            "--from other",
            json!({"client": {"name": "other"}, "mtls": true}),
        ),
    ];
    let starting = cases.iter().map(|(filter, _)| {
        let line = format!("tap svc/api -o json {filter}");
        async move { LiveCommand::start(admin, &line, 1).await }
    });
    let taps = try_join_all(starting).await?;
    // Any event that a filter wrongly passes in the first round precedes its event of the second.
    for _ in 0..2 {
        send(caller, 1, "GET /broken x-reply-status=500", 500).await?;
        send(caller, 1, "GET /missing x-reply-status=404", 404).await?;
        send(caller, 1, "GET /slow x-reply-delay=1000", 200).await?;
        send(caller, 1, "GET /admin", 403).await?;
        send(caller, 1, "GET /orders/7", 200).await?;
        send(caller, 1, "POST /checkout", 200).await?;
        send(other, 1, "GET /", 200).await?;
    }
    for (tap, (filter, event)) in taps.iter().zip(&cases) {
        let result = tap.await_events(&json!([event, event])).await;
        result.with_context(|| format!("tap {filter}"))?;
        let events = tap.events();
        ensure!(
            events[0]["path"] == events[1]["path"],
            "{filter}: {events:?}"
        );
    }
    Ok(())
}

/// `--status error` shows each request once that `stat` lists as an error, wherever it ended.
async fn check_errors_agree_with_stat(fixture: &Fixture, caller: SocketAddr) -> anyhow::Result<()> {
    let backends = json!([{"name": "api", "port": 80}]);
    let unroutable = json!({"matches": [{"path": {"value": "/nowhere"}}], "backendRefs": []});
    let rules = json!([unroutable, {"backendRefs": backends}]);
    fixture.apply(&route("api", &rules)).await?;
    let tap = LiveCommand::start(&fixture.admin(), "tap svc/api --status error -o json", 1).await?;
    // Only the caller sees this request, and the command does not announce the callers' tap.
    wait::until("the caller is tapped", TIMEOUT, async || {
        send_line(caller, "GET /nowhere").await?;
        ensure!(!tap.events().is_empty(), tap.process.tail());
        anyhow::Ok(())
    })
    .await?;
    send(caller, 1, "GET /fine", 200).await?;
    send(caller, 1, "GET /admin", 403).await?;
    send(caller, 1, "GET /missing x-reply-status=404", 404).await?;
    send(caller, 1, "GET /broken x-reply-status=500", 500).await?;
    send_line(caller, "GET /nowhere/last").await?;
    wait::until("each error is shown once", TIMEOUT, async || {
        let events = tap.events();
        let mut paths = Vec::from_iter(events.iter().filter_map(|it| it["path"].as_str()));
        paths.retain(|path| *path != "/nowhere");
        paths.sort_unstable();
        let expected = ["/admin", "/broken", "/missing", "/nowhere/last"];
        ensure!(paths == expected, "{paths:?}");
        anyhow::Ok(())
    })
    .await
}

/// A Service's tap omits the other ports of its workloads.
async fn check_service_ports(fixture: &Fixture, caller: SocketAddr) -> anyhow::Result<()> {
    let spec = json!({"selector": {"app": "api"}, "ports": [{"port": 9}]});
    fixture
        .apply(&maille_tests::mesh::object("Service", "other-port", &spec))
        .await?;
    let admin = fixture.admin();
    let other = LiveCommand::start(&admin, "tap svc/other-port -o json", 1).await?;
    let own = LiveCommand::start(&admin, "tap svc/api -o json", 1).await?;
    for path in ["/first", "/second"] {
        send(caller, 1, &format!("GET {path}"), 200).await?;
        let has_event = async || {
            ensure!(own.events().iter().any(|it| it["path"] == path));
            anyhow::Ok(())
        };
        maille_tests::wait::until(path, super::fixture::TIMEOUT, has_event).await?;
    }
    ensure!(other.events().is_empty(), "{:?}", other.events());
    Ok(())
}

async fn check_hidden_values(fixture: &Fixture, caller: SocketAddr) -> anyhow::Result<()> {
    // The user agent is visible by default. It has a C1 control sequence and a bidi override.
    let request = "GET /search?token=s3cret&page=2 authorization=s3cret x-tenant=acme \
                   user-agent=a\u{9b}2J\u{202e}b";
    let tap_request = async || {
        let mut tap =
            LiveCommand::start(&fixture.admin(), "tap svc/api -o wide --limit 1", 1).await?;
        send(caller, 1, request, 200).await?;
        let status = tap.process.wait_exit(TIMEOUT).await?;
        ensure!(status.success(), "{}", tap.process.tail());
        anyhow::Ok(tap.process.log())
    };
    let by_default = tap_request().await?;
    let allowed = json!({"tap": {"headers": ["x-tenant"], "queryParameters": ["page"]}});
    fixture.apply_settings(&allowed).await?;
    let with_allow_list = tap_request().await?;
    for (output, query, tenant) in [
        (by_default, "?token=*&page=*", "x-tenant: (hidden)"),
        (with_allow_list, "?token=*&page=2", "x-tenant: acme"),
    ] {
        let escaped = r"user-agent: a\u{9b}2J\u{202e}b";
        for text in [query, tenant, "authorization: (hidden)", escaped] {
            ensure!(output.contains(text), "no {text:?} in {output:?}");
        }
        for text in ["s3cret", "\u{9b}", "\u{202e}"] {
            ensure!(!output.contains(text), "{text:?} is in {output:?}");
        }
    }
    Ok(())
}

async fn check_permission_and_audit(fixture: &Fixture) -> anyhow::Result<()> {
    let directory = issue_viewer_certificate(&fixture.cluster, NAMESPACE).await?;
    let viewer = User::new(&fixture.cluster, Path::new(&directory));
    viewer.run("stat").await?;
    for line in [
        "tap --duration 1s",
        "tap -A --duration 1s",
        "top --duration 1s",
    ] {
        let output = viewer.try_run(line).await?;
        ensure!(output.code == Some(6), "{line}: {output:?}");
    }
    let controller = fixture.cluster.controllers[0].process.as_ref();
    let controller = controller.context("the controller is not running")?;
    for words in [
        ["audit", "started a tap", "/orders"],
        ["audit", "stopped a tap", "events"],
    ] {
        wait::until(&format!("the log has {words:?}"), TIMEOUT, async || {
            let is_entry = |line: &str| words.iter().all(|word| line.contains(word));
            wait::ensure(controller.log().lines().any(is_entry), controller.tail())
        })
        .await?;
    }
    Ok(())
}
