//! `maille why`, the traffic part of `maille diff`, and the routes and policies in `describe`. The
//! module `generated` compares the answers with real traffic.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::issuer::inline_issuer_and_token;
use maille_tests::mesh::{object, object_in, policy, route, send_line, service};
use maille_tests::sidecar::SidecarSpec;
use maille_tests::{subset, wait};
use serde_json::{Value, json};

use super::dashboard::Dashboard;
use super::fixture::{Fixture, TIMEOUT, send};
use super::user::User;
use crate::security::admin_roles::issue_certificate;

fn write(fixture: &Fixture, objects: &[String]) -> anyhow::Result<PathBuf> {
    let path = fixture.cluster.path().join("change.yaml");
    std::fs::write(&path, objects.join("\n---\n"))?;
    Ok(path)
}

fn for_api(kind: &str, mut spec: Value) -> String {
    spec["targetRef"] = json!({"name": "api"});
    object(kind, "guard", &spec)
}

fn deny(to: &Value) -> String {
    let rules = json!([{"from": [{"namespaces": ["bank"]}]}, {"to": [to]}]);
    for_api(
        "AuthorizationPolicy",
        json!({"action": "Deny", "rules": rules}),
    )
}

/// Returns, for each error, objects that cause it for `GET /admin`, and the field to blame.
fn causes() -> anyhow::Result<Vec<(&'static str, Vec<String>, &'static str)>> {
    let backend = |name: &str, weight: u32| json!({"name": name, "port": 80, "weight": weight});
    let to = |backend: Value| route("api", &json!([{"backendRefs": [backend]}]));
    let idle = service("idle", "idle", "http").to_string();
    let (issuer, _) = inline_issuer_and_token()?;
    let elsewhere =
        json!({"matches": [{"path": {"value": "/v1"}}], "backendRefs": [backend("api", 1)]});
    let check = json!({"backendRef": {"name": "idle", "port": 80}, "http": {"path": ""}});
    let abort = json!({"abort": {"percent": 100, "httpStatus": 418}});
    let limit = json!({"total": {"requests": 1, "unit": "Hour"}});
    #[rustfmt::skip]
    let causes = vec![
        ("denied", vec![deny(&json!({"paths": ["/admin"]}))], "AuthorizationPolicy shop/guard spec.rules[1]"),
        ("denied", vec![for_api("AuthorizationPolicy", json!({"rules": [{"to": [{"paths": ["/"]}]}]}))], "AuthorizationPolicy shop/guard spec.rules"),
        ("unauthenticated", vec![for_api("JWTPolicy", json!({"issuers": [issuer]}))], "JWTPolicy shop/guard spec.issuers"),
        ("auth_unavailable", vec![idle.clone(), for_api("ExternalAuthPolicy", check)], "ExternalAuthPolicy shop/guard spec.backendRef"),
        ("no_route", vec![route("api", &json!([elsewhere]))], "HTTPRoute shop/api spec.rules"),
        ("invalid_route", vec![route("api", &json!([{}]))], "HTTPRoute shop/api spec.rules[0]"),
        ("no_endpoint", vec![idle, to(backend("idle", 1))], "Service shop/idle spec.selector"),
        ("fault", vec![for_api("FaultPolicy", abort)], "FaultPolicy shop/guard spec.abort"),
        ("rate_limited", vec![for_api("RateLimitPolicy", limit)], "RateLimitPolicy shop/guard spec.total"),
        ("timeout", vec![policy("api", &json!({"timeout": "10ms"}))], "TrafficPolicy shop/api spec.timeout"),
    ];
    Ok(causes)
}

/// Fails unless one line of an explanation names both an error and its cause.
async fn expect_cause(user: &User, line: &str, error: &str, cause: &str) -> anyhow::Result<()> {
    let text = user.run(&format!("why {line}")).await?.stdout;
    let is_named = text
        .lines()
        .any(|it| it.contains(error) && it.contains(cause));
    ensure!(is_named, "expected {error} and {cause} in:\n{text}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_error_that_configuration_causes_is_traced_to_its_object() -> anyhow::Result<()> {
    let mut fixture = Fixture::start().await?;
    let _api = fixture.add_server("api", "http").await?;
    let [listen] = fixture.add_client("web", ["api"]).await?;
    let (user, asked) = (fixture.admin(), "--from web http://api/admin");
    for (error, objects, cause) in causes()? {
        let file = write(&fixture, &objects)?.display().to_string();
        expect_cause(&user, &format!("{asked} -f {file}"), error, cause).await?;
        user.run(&format!("why {asked} --expect allow")).await?;
        user.run(&format!("apply -f {file} --wait")).await?;
        expect_cause(&user, asked, error, cause).await?;
        wait::until(error, TIMEOUT, async || {
            let response = send_line(listen, "GET /admin x-reply-delay=50").await?;
            ensure!(response.header("maille-error") == error, "{response:?}");
            Ok(())
        })
        .await?;
        user.run(&format!("delete -f {file}")).await?;
    }

    let closed = json!({"egress": {"mode": "Deny"}});
    let breaker = policy("api", &json!({"limits": {"maxRequests": 1}}));
    fixture.apply_settings(&closed).await?;
    fixture.apply(&breaker).await?;
    for (url, error, cause) in [
        (
            "http://api",
            "overloaded",
            "TrafficPolicy shop/api spec.limits",
        ),
        ("tcp://api:80", "not_http", "Service shop/api spec.ports"),
        ("http://gone", "no_destination", "Service shop/gone"),
        ("http://pay.example.com", "egress_denied", "MeshSettings"),
    ] {
        expect_cause(&user, &format!("--from web {url}"), error, cause).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_canary_without_the_policy_shows_before_it_is_applied() -> anyhow::Result<()> {
    let mut fixture = Fixture::start().await?;
    let _api = fixture.add_server("api", "http").await?;
    let _canary = fixture.add_server("canary", "http").await?;
    fixture.add_client("web", ["api"]).await?;
    let (issuer, _) = inline_issuer_and_token()?;
    let exempting = json!({"issuers": [issuer], "routedBackends": "Exempt"});
    fixture.apply(&for_api("JWTPolicy", exempting)).await?;
    let user = fixture.admin();
    let asked = "why --from web -X POST http://api.shop/orders";
    user.run(&format!("{asked} --expect deny")).await?;
    user.run(&format!("{asked} --claim sub=ann --expect allow"))
        .await?;

    let backend = |name: &str, weight: u32| json!({"name": name, "port": 80, "weight": weight});
    let split = route(
        "api",
        &json!([{"backendRefs": [backend("api", 9), backend("canary", 1)]}]),
    );
    let changed = format!(
        "{asked} -f {}",
        write(&fixture, std::slice::from_ref(&split))?.display()
    );
    let expected = json!({"result": "mixed", "results": [
        {"result": "deny", "share": 0.9, "status": 401, "object": "JWTPolicy shop/guard"},
        {"result": "allow", "share": 0.1, "backend": "shop/canary:80", "servers": ["shop/canary"]},
    ]});
    let answer = user.json(&changed).await?;
    ensure!(subset::matches(&answer, &expected), "{answer:#}");
    for expectation in ["allow", "deny"] {
        let output = user
            .try_run(&format!("{changed} --expect {expectation}"))
            .await?;
        ensure!(
            output.code == Some(1) && output.stderr.contains("mixed"),
            "{output:?}"
        );
    }
    for line in [
        "why --from missing http://api",
        "why --from web ftp://api",
        "why --from web http://",
    ] {
        let output = user.try_run(&format!("{line} --expect deny")).await?;
        ensure!(output.code.is_some_and(|it| it > 1), "{line}: {output:?}");
    }

    fixture.apply(&split).await?;
    let text = user.run("describe svc api").await?.stdout;
    for listed in [
        "Routes:",
        "HTTPRoute shop/api (",
        "Policies:",
        "JWTPolicy shop/guard (",
    ] {
        ensure!(text.contains(listed), "{text}");
    }
    let text = user.run("describe svc canary").await?.stdout;
    ensure!(!text.contains("JWTPolicy"), "{text}");

    let dashboard = Dashboard::start(&user).await?;
    let page = "why?ns=shop&client=web&method=GET&url=http://api.shop.mesh:80/orders";
    let html = dashboard.page(page).await?;
    ensure!(html.contains("JWTPolicy shop/guard"), "{html}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn diff_lists_the_flows_that_a_change_affects() -> anyhow::Result<()> {
    let mut fixture = Fixture::start().await?;
    let _api = fixture.add_server("api", "http").await?;
    let [listen] = fixture.add_client("web", ["api"]).await?;
    fixture.deny_admin_path().await?;
    for (line, status) in [
        ("GET /orders", 200),
        ("POST /orders", 200),
        ("GET /admin", 403),
    ] {
        send(listen, 3, line, status).await?;
    }
    let user = fixture.admin();
    user.await_rows(&[("stat workload/web", json!({"requests": 9}))])
        .await?;

    let opened = json!({"selector": {"matchLabels": {"app": "api"}}, "action": "Deny", "rules": [{"to": [{"paths": ["/root"]}]}]});
    let only_get =
        json!([{"matches": [{"method": "GET"}], "backendRefs": [{"name": "api", "port": 80}]}]);
    let by_header = json!({"methods": ["POST"], "headers": [{"name": "x-debug", "values": ["1"]}]});
    for (object, change, operation) in [
        (
            deny(&json!({"methods": ["POST"]})),
            "denied",
            "POST /orders",
        ),
        (
            object("AuthorizationPolicy", "no-admin", &opened),
            "allowed",
            "GET /admin",
        ),
        (route("api", &only_get), "unroutable", "POST /orders"),
        (deny(&by_header), "undecided", "POST /orders"),
    ] {
        let file = write(&fixture, &[object])?;
        let output = user
            .try_run(&format!("diff -f {} -o json", file.display()))
            .await?;
        let answer: Value = serde_json::from_str(&output.stdout).context(output.stderr)?;
        let listed = json!({"change": change, "client": {"name": "web"}, "operation": operation});
        let expected = json!({"traffic": {"flows": 3, "windowSeconds": 900, "changes": [listed]}});
        ensure!(subset::matches(&answer, &expected), "{change}: {answer:#}");
        ensure!(answer["traffic"]["changes"][0]["rate"].as_f64() > Some(0.0));
    }

    // The client keeps its identity, although its `Workload` now stands for no proxy.
    let sidecar = fixture
        .sidecars
        .get_mut("web")
        .and_then(|it| it.process.take());
    sidecar
        .context("the client is not running")?
        .stop(TIMEOUT)
        .await?;
    let of_shop =
        json!({"rules": [{"from": [{"namespaces": ["shop"]}], "to": [{"methods": ["GET"]}]}]});
    let file = write(&fixture, &[for_api("AuthorizationPolicy", of_shop)])?;
    wait::until_slow("`diff` marks the stopped client", TIMEOUT, async || {
        let text = user
            .run(&format!("diff -f {}", file.display()))
            .await?
            .stdout;
        let denied = Vec::from_iter(text.lines().filter(|it| it.starts_with("denied")));
        let is_marked = |row: &str| row.contains("shop/web (stopped)") && row.contains("POST");
        ensure!(matches!(denied[..], [row] if is_marked(row)), "{text}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_allowed_call_shows_its_recent_failures() -> anyhow::Result<()> {
    let mut fixture = Fixture::start().await?;
    let api = fixture.add_server("api", "http").await?;
    let [listen] = fixture.add_client("web", ["api"]).await?;
    drop(api);
    for number in 0..3 {
        let response = send_line(listen, &format!("GET /orders/{number}")).await?;
        ensure!(response.status >= 500, "{response:?}");
    }
    let user = fixture.admin();
    let asked = "why --from web http://api/orders/7 --expect allow";
    wait::until_slow("`why` shows the failures", TIMEOUT, async || {
        let text = user.run(asked).await?.stdout;
        let last = text.lines().last().unwrap_or_default();
        ensure!(last.starts_with("recent   3 of 3 such requests"), "{text}");
        Ok(())
    })
    .await?;

    let mut moved = service("api", "api", "http");
    moved["spec"]["ports"][0]["targetPort"] = json!(9);
    let file = write(&fixture, &[moved.to_string()])?;
    let changed = format!("why --from web http://api/orders/7 -f {}", file.display());
    let text = user.run(&changed).await?.stdout;
    let difference = "differs  Service shop/api spec.ports[0].targetPort: has `9`; the workload";
    ensure!(
        text.contains(difference) && !text.contains("recent"),
        "{text}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_of_one_namespace_learns_no_policy_of_another() -> anyhow::Result<()> {
    let mut fixture = Fixture::start().await?;
    let application = Application::start("vault").await?;
    let plan = SidecarSpec::server("bank", "vault", "http", application.address());
    fixture.add_service(plan, "http").await?;
    fixture.add_client("web", ["bank/vault"]).await?;
    let spec = json!({"action": "Deny", "rules": [{}]});
    let policy = object_in("bank", "AuthorizationPolicy", "secret-rule", &spec);
    fixture.apply(&policy).await?;
    let asked = "why --from web http://vault.bank";
    fixture
        .admin()
        .run(&format!("{asked} --expect deny"))
        .await?;

    let grant = ["--role", "viewer", "--namespace", "shop"];
    let directory = issue_certificate(&fixture.cluster, "viewer", &grant).await?;
    let viewer = User::new(&fixture.cluster, &directory);
    let answer = viewer.json(asked).await?;
    ensure!(answer["result"] == "unknown", "{answer:#}");
    ensure!(!answer.to_string().contains("secret-rule"), "{answer:#}");
    let file = write(&fixture, &[policy])?;
    for line in [
        "why --from bank/vault http://vault.bank".to_owned(),
        format!(
            "why --from shop/web http://vault.bank -n bank -f {}",
            file.display()
        ),
    ] {
        let output = viewer.try_run(&line).await?;
        ensure!(output.code == Some(6), "{line}: {output:?}");
    }
    Ok(())
}
