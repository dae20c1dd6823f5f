//! Request headers, rewrites and error pages.

use anyhow::ensure;
use maille_tests::gateway::{http_route, prefix_rule, unmeshed_service};
use maille_tests::mesh::{NAMESPACE, object};
use maille_tests::ports;
use serde_json::json;

use super::site::VERSIONS;
use super::{gateway_policy, route_policy};
use crate::gateway::fixture::Fixture;

pub(super) async fn check_headers(fixture: &Fixture) -> anyhow::Result<()> {
    let received = async |line: &str| {
        let echoed = fixture.http.send_line(line).await?.echoed()?;
        anyhow::Ok(["x-request-id", "x-real-ip"].map(|name| echoed.header(name)))
    };
    ensure!(received("GET /").await? == ["", ""]);
    fixture
        .apply(&[gateway_policy(json!({"requestID": true, "realIP": true}))])
        .await?;
    let ([first, _], [second, _]) = (received("GET /").await?, received("GET /").await?);
    ensure!(
        first.len() == 32 && u128::from_str_radix(&first, 16).is_ok() && first != second,
        "{first}"
    );
    let claims = "GET / x-request-id=mine x-real-ip=192.0.2.1 x-forwarded-for=192.0.2.7";
    ensure!(received(claims).await? == ["mine", "127.0.0.1"]);
    fixture.set_parameters(json!({"trustedHops": 1})).await?;
    ensure!(received(claims).await? == ["mine", "192.0.2.7"]);
    fixture.set_parameters(json!({})).await?;
    // Each field is inherited on its own.
    fixture
        .apply(&[route_policy("web", json!({"requestID": false}))])
        .await?;
    ensure!(received("GET /").await? == ["", "127.0.0.1"]);
    fixture.delete("HTTPPolicy", NAMESPACE, "web").await
}

pub(super) async fn check_rewrites(fixture: &Fixture) -> anyhow::Result<()> {
    let mut rule = prefix_rule("/", "one");
    rule["matches"][0]["path"] = json!({"type": "RegularExpression", "value": "/api(/|$)(.*)"});
    let mut files = prefix_rule("/files", "one");
    files["name"] = json!("files");
    let of_rule = json!({
        "targetRef": {"kind": "HTTPRoute", "name": "api", "sectionName": "files"},
        "rewrite": {"pattern": "^/files/img(.*)", "substitution": "/static/$1?from=files"},
    });
    let objects = [
        http_route("api", &[rule, files]),
        route_policy("api", json!({"rewrite": {"substitution": "/$2"}})),
        object("HTTPPolicy", "files", &of_rule),
    ];
    fixture.apply(&objects).await?;
    fixture
        .deny(&json!([{"to": [{"paths": ["/api/admin"]}]}]))
        .await?;
    for (target, expected) in [
        ("/api/users/7?full=1", "/users/7?full=1"),
        ("/api", "/"),
        ("/api/a%20b", "/a%20b"),
        ("/files/img/../imga.png?v=2", "/static/a.png?from=files&v=2"),
        ("/files/other", "/files/other"),
        ("/files/img../secret", "400"),
        ("/api/admin", "403"),
    ] {
        for version in VERSIONS {
            let client = fixture.http.with_version(version);
            let response = client.send_line(&format!("GET {target}")).await?;
            let actual = response
                .echoed()
                .map_or(response.status.to_string(), |it| it.field("path"));
            ensure!(actual == expected, "{target} in {version:?}: {response:?}");
        }
    }
    fixture.remove_denial().await?;
    let described = async || {
        anyhow::Ok(
            fixture
                .admin()
                .run("get httppolicy api -o yaml")
                .await?
                .stdout,
        )
    };
    ensure!(
        !described().await?.contains("CannotWork"),
        "{}",
        described().await?
    );
    fixture.delete("HTTPPolicy", NAMESPACE, "files").await?;
    ensure!(
        described().await?.contains("without a group 2"),
        "{}",
        described().await?
    );
    Ok(())
}

pub(super) async fn check_error_pages(fixture: &Fixture) -> anyhow::Result<()> {
    let pages = |service: &str, statuses: &[u16]| json!({"errorPages": {"statuses": statuses, "backendRef": {"name": service, "port": 80}}});
    let missing = fixture
        .apply(&[gateway_policy(pages("absent", &[404]))])
        .await;
    ensure!(
        format!("{missing:?}").contains("absent does not exist"),
        "{missing:?}"
    );
    let objects = [
        unmeshed_service("down", "http", ports::free()),
        http_route("down", &[prefix_rule("/down", "down")]),
        gateway_policy(pages("site", &[404, 503])),
        route_policy("web", pages("site", &[403, 404])),
    ];
    fixture.apply(&objects).await?;
    fixture
        .deny(&json!([{"to": [{"paths": ["/admin"]}]}]))
        .await?;
    let page = |code: u16, target: &str| {
        format!("GET / [Some(\"{code}\"), Some(\"text/html\"), Some(\"{target}\"), None]")
    };
    for version in VERSIONS {
        let client = fixture.http.with_version(version);
        for (target, status) in [("/a?b=1", 404), ("/admin", 403), ("/down", 503)] {
            let line = format!(
                "GET {target} accept=text/html cookie=secret x-reply-status=404 x-reply-header=retry-after=9"
            );
            let response = client.send_line(&line).await?;
            ensure!(
                (response.status, &response.body) == (status, &page(status, target))
                    && response.header("content-type") == "text/html"
                    && (status != 404 || response.header("retry-after") == "9"),
                "{line}: {response:?}"
            );
        }
        let response = client.send_line("HEAD /admin").await?;
        ensure!(
            response.status == 403 && response.header("content-type") == "text/html",
            "{response:?}"
        );
        // The route's list replaces the Gateway's.
        client
            .send_line("GET / x-reply-status=503")
            .await?
            .echoed()?;
    }
    fixture.remove_denial().await?;
    fixture
        .apply(&[route_policy("web", pages("down", &[404]))])
        .await?;
    let response = fixture.http.send_line("GET / x-reply-status=404").await?;
    ensure!(
        response.status == 404 && response.echoed().is_ok(),
        "{response:?}"
    );
    fixture.delete("HTTPRoute", NAMESPACE, "down").await?;
    let used = fixture.delete("Service", NAMESPACE, "down").await;
    ensure!(
        format!("{used:?}").contains("spec.errorPages.backendRef"),
        "{used:?}"
    );
    fixture.delete("HTTPPolicy", NAMESPACE, "web").await?;
    fixture.delete("HTTPPolicy", NAMESPACE, "gateway").await
}
