//! The `ExternalAuth` filter and `ExternalAuthPolicy` at a gateway.

use maille_tests::check::Checker;
use maille_tests::gateway::{GATEWAY, HttpVersion, http_route, prefix_rule};
use maille_tests::mesh::{HOST, request};
use maille_tests::wait;

use super::super::fixture::TIMEOUT;
use super::*;

pub(super) fn filtered_route(filter: Value) -> String {
    let mut rule = prefix_rule("/", "one");
    rule["filters"] = json!([{"type": "ExternalAuth", "externalAuth": filter}]);
    http_route("web", &[rule])
}

pub(super) async fn check_filter(fixture: &Fixture, authorizer: &Authorizer) -> anyhow::Result<()> {
    let path = Path(&fixture.https, fixture.mesh.application("one"));
    let route = filtered_route(json!({
        "protocol": "HTTP", "backendRef": http_authorizer(), "forwardBody": {"maxSize": 5},
        "http": {"path": "/check", "allowedHeaders": ["X-Tenant", "Cookie"]},
    }));
    let error = fixture.mesh.cluster.apply(&route).await.err();
    ensure!(
        format!("{error:?}").contains("RefNotPermitted"),
        "{error:?}"
    );
    fixture
        .apply(&[route, grant("gateway.networking.k8s.io", "HTTPRoute")])
        .await?;
    path.check_decisions().await?;
    // Gateway API accepts only status 200, and sends only the listed headers.
    path.check("GET /a cookie=session=guest", 403).await?;
    let line = "PUT /x/../a?b=c cookie=session=ann x-tenant=1 x-tenant=2 x_tenant=3 x-other=1 x-request-id=1";
    let allowed = path.check(line, 200).await?;
    ensure!(
        allowed.echoed()?.header("x_tenant").is_empty(),
        "{allowed:?}"
    );
    ensure!(allowed.echoed()?.field("path") == "/a?b=c", "{allowed:?}");
    authorizer.expect(&[
        ("method", "PUT"),
        ("path", "/check/a?b=c"),
        ("host", HOST),
        ("x-tenant", "1,2"),
        ("x-other", ""),
        ("x-request-id", ""),
        ("x-original-url", ""),
    ])?;
    let challenge = path.check("GET /", 401).await?;
    ensure!(
        challenge.header("www-authenticate") == "Session",
        "{challenge:?}"
    );
    check_body(fixture, authorizer).await?;

    let grpc =
        json!({"protocol": "GRPC", "backendRef": grpc_authorizer(), "forwardBody": {"maxSize": 5}});
    fixture.apply(&[filtered_route(grpc)]).await?;
    path.check_decisions().await?;
    let line = "GET /a?b cookie=session=ann x-user=root x_user=root x-secret=1 x-n=1 x-n=2";
    let echoed = path.check(line, 200).await?.echoed()?;
    let seen = ["x-user", "x_user", "x-secret"].map(|name| echoed.header(name));
    ensure!(seen == ["ann", "", ""], "{seen:?}");
    authorizer.expect(&[("path", "/a?b"), ("scheme", "https"), ("x-n", "1,2")])?;
    check_body(fixture, authorizer).await?;
    fixture
        .apply(&[http_route("web", &[prefix_rule("/", "one")])])
        .await
}

async fn check_body(fixture: &Fixture, authorizer: &Authorizer) -> anyhow::Result<()> {
    for version in [HttpVersion::Http1, HttpVersion::Http2] {
        let client = fixture.https.with_version(version);
        let post = async |body: &'static str| {
            let request = request("POST / cookie=session=ann")?.map(|_| body.into());
            client.connect().await?.send(request).await
        };
        ensure!(post("12345").await?.echoed()?.field("body") == "12345");
        authorizer.expect(&[("body", "12345")])?;
        let response = post("123456").await?;
        ensure!(response.status == 413, "{response:?}");
    }
    Ok(())
}

pub(super) async fn check_policy(fixture: &Fixture, authorizer: &Authorizer) -> anyhow::Result<()> {
    let path = Path(&fixture.https, fixture.mesh.application("one"));
    let mut spec = json!({
        "targetRef": {"kind": "Gateway", "name": GATEWAY}, "backendRef": http_authorizer(),
        "exempt": [{"paths": ["/public/*"]}], "timeout": "1s",
        "http": {
            "checkPath": "/oauth2/auth?group=a", "allowedHeaders": ["*"],
            "allowedResponseHeaders": ["X-User"], "signInUrl": "https://$host/oauth2/start",
        },
    });
    fixture.apply(&[policy(&spec)]).await?;
    path.check("GET / cookie=session=ann", 503).await?;
    let checker = Checker::for_hosts(&fixture.mesh.cluster);
    checker
        .fails("objects-work", &["no ReferenceGrant"])
        .await?;
    fixture
        .apply(&[grant("maille.dev", "ExternalAuthPolicy")])
        .await?;
    path.check_decisions().await?;
    path.check("GET / cookie=session=slow", 503).await?;

    let forged = "x-original-url=/forged x_forwarded_method=GET x-original-identity=root";
    let redirect = path
        .check(&format!("POST /a%20b?c=d&e x-other=1 {forged}"), 302)
        .await?;
    let expected = format!("https://{HOST}/oauth2/start?rd=https://{HOST}%2Fa%2520b%3Fc%3Dd%26e");
    ensure!(redirect.header("location") == expected, "{redirect:?}");
    authorizer.expect(&[
        ("method", "GET"),
        ("path", "/oauth2/auth?group=a"),
        ("x-original-url", &format!("https://{HOST}/a%20b?c=d&e")),
        ("x-original-method", "POST"),
        ("x-forwarded-proto", "https"),
        ("x-forwarded-for", "127.0.0.1"),
        ("x-other", "1"),
        ("x_forwarded_method", ""),
        ("x-original-identity", ""),
    ])?;
    for (line, user) in [
        ("GET / cookie=session=ann", "ann"),
        ("GET / cookie=session=guest", ""),
        ("GET /public/a", ""),
    ] {
        let response = path
            .check(&format!("{line} x-user=root x_user=root"), 200)
            .await?;
        let echoed = response.echoed()?;
        let seen = ["x-user", "x_user", "x-internal"].map(|name| echoed.header(name));
        ensure!(seen == [user, "", ""], "`{line}`: {seen:?}");
    }
    path.check("GET /public/../a", 302).await?;
    fixture
        .set_parameters(json!({"preservePaths": true, "trustedHops": 1}))
        .await?;
    path.check_paths(false).await?;
    let balanced = "GET /a cookie=session=visitor x-forwarded-for=192.0.2.1 x-forwarded-host";
    path.check(&format!("{balanced}=a.test,Admin.test"), 403)
        .await?;
    path.check(&format!("{balanced}=a.test"), 200).await?;
    authorizer.expect(&[("x-original-url", &format!("https://{HOST}/a"))])?;
    let response = path.check("GET /a//b cookie=session=ann", 200).await?;
    ensure!(response.echoed()?.field("path") == "/a//b", "{response:?}");
    authorizer.expect(&[("x-original-uri", "/a//b")])?;
    fixture.set_parameters(json!({})).await?;

    // Without a route for the check, the application would allow its own requests.
    spec["backendRef"].take();
    fixture.apply(&[policy(&spec)]).await?;
    path.check("GET /a cookie=session=ann", 503).await?;
    let mut rule = prefix_rule("/oauth2", "http");
    rule["backendRefs"] = json!([http_authorizer()]);
    fixture.apply(&[http_route("oauth2", &[rule])]).await?;
    path.check_decisions().await?;
    fixture
        .delete("ExternalAuthPolicy", NAMESPACE, "login")
        .await
}

/// A backend cannot tell which rule a request has matched.
pub(super) async fn check_public_rule(fixture: &Fixture) -> anyhow::Result<()> {
    let path = Path(&fixture.https, fixture.mesh.application("one"));
    let spec = json!({
        "targetRef": {"kind": "HTTPRoute", "name": "account"}, "backendRef": http_authorizer(),
        "http": {"path": "", "allowedResponseHeaders": ["X-User", "Authorization"]},
    });
    let account = http_route("account", &[prefix_rule("/account", "one")]);
    fixture.apply(&[account, policy(&spec)]).await?;
    for (line, expected) in [
        ("GET /account cookie=session=ann", ["ann", "", ""]),
        ("GET /", ["", "", "mine"]),
    ] {
        let forged = format!("{line} x-user=root x_user=root authorization=mine");
        let echoed = path.check(&forged, 200).await?.echoed()?;
        let seen = ["x-user", "x_user", "authorization"].map(|name| echoed.header(name));
        ensure!(seen == expected, "`{line}`: {seen:?}");
    }
    fixture
        .delete("ExternalAuthPolicy", NAMESPACE, "login")
        .await?;
    fixture.delete("HTTPRoute", NAMESPACE, "account").await
}

/// A gateway that has never checked a request restarts without controllers. Then the authorizer
/// stops.
pub(super) async fn check_outages(
    fixture: &mut Fixture,
    authorizers: Authorizers,
) -> anyhow::Result<()> {
    let spec = json!({
        "targetRef": {"kind": "HTTPRoute", "name": "web"}, "protocol": "GRPC",
        "backendRef": {"name": "late", "port": 80},
    });
    let service = unmeshed_service("late", "grpc", authorizers.server.address);
    let (secret, passwords) = (basic::secret(basic::FILE), basic::policy());
    fixture
        .apply(&[service, policy(&spec), secret, passwords])
        .await?;
    let data = fixture.proxy.config_path().with_file_name("data");
    wait::until("the gateway has stored its config", TIMEOUT, async || {
        // The authorizer's resources arrive one type at a time, and a write may fall between them.
        for (file, text) in [
            ("configuration", "shop/staff"),
            ("configuration", "Cluster\x12\x0cshop/late:80"),
            ("configuration", "ClusterLoadAssignment\x12\x0cshop/late:80"),
            ("configuration", "Listener\x12\x10out/late.shop:80"),
            ("configuration", "RouteConfiguration\x12\x0cshop/late:80"),
            ("client-keys", "$apr1$"),
        ] {
            let stored = std::fs::read(data.join(file))?;
            let is_stored = String::from_utf8_lossy(&stored).contains(text);
            ensure!(is_stored, "{file} lacks {text:?}");
        }
        Ok(())
    })
    .await?;
    fixture.mesh.cluster.kill(0).await?;
    fixture.proxy.restart().await?;
    fixture.http.await_status("GET /", 401).await?;
    let send = async |session: &str| {
        let line = format!("GET / cookie=session={session}");
        basic::send(&fixture.http, &line, "ann:secret").await
    };
    let statuses = [send("ann").await?.status, send("bob").await?.status];
    ensure!(statuses == [200, 403], "{statuses:?}");

    drop(authorizers);
    wait::until("the checks fail", TIMEOUT, async || {
        let response = send("ann").await?;
        ensure!(response.status == 503, "{response:?}");
        Ok(())
    })
    .await?;
    let before = fixture.mesh.application("one").requests();
    ensure!(send("ann").await?.status == 503);
    ensure!(fixture.mesh.application("one").requests() == before);
    let metrics = fixture.proxy.metrics().await?;
    ensure!(metrics.contains("auth_unavailable"), "{metrics}");
    Ok(())
}
