//! Access tokens of a real OpenID provider, oidc-provider, with policies on a rule of a route.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, ensure};
use hyper::Request;
use maille_tests::application::Application;
use maille_tests::binaries::repository;
use maille_tests::cluster::Cluster;
use maille_tests::gateway::{EdgeClient, http_route};
use maille_tests::mesh::{NAMESPACE, object, object_in, request_with_token, route};
use maille_tests::process::Process;
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::{client, ports, wait};
use serde_json::{Value, json};

use super::fixture::{Fixture, TIMEOUT};
use super::policies::named_rule;

const AUDIENCE: &str = "https://api.shop.test";

/// Gets a token with the client credentials grant (RFC 6749 §4.4).
async fn fetch_token(provider: SocketAddr, resource: &str, scope: &str) -> anyhow::Result<String> {
    let client = "client_id=shop&client_secret=secret";
    let form = format!("grant_type=client_credentials&{client}&resource={resource}&scope={scope}");
    let request = Request::post("/token")
        .header("host", provider.to_string())
        .header("content-type", "application/x-www-form-urlencoded");
    let body = client::send(provider, request.body(form.into())?)
        .await?
        .body;
    let response: Value = serde_json::from_str(&body)?;
    Ok(response["access_token"].as_str().context(body)?.to_owned())
}

/// Builds policies that require a token on the rule `secure` of a route, and a scope to write.
fn policies(route: &str, provider: SocketAddr) -> [String; 2] {
    let target = json!({"kind": "HTTPRoute", "name": route, "sectionName": "secure"});
    let issuer = json!({
        "issuer": format!("http://{provider}"), "audiences": [AUDIENCE],
        "discoveryUrl": format!("http://{provider}/.well-known/openid-configuration"),
    });
    let headers = json!([{"claim": "client_id", "header": "x-client"}]);
    let jwt = json!({"targetRef": target, "issuers": [issuer], "claimHeaders": headers});
    let rule = json!({
        "from": [{"claims": [{"name": "scope", "notValues": ["write"]}]}],
        "to": [{"methods": ["PUT"]}],
    });
    // Only gateways authorize by route.
    let target = if route == "web" {
        target
    } else {
        json!({"kind": "Service", "name": route})
    };
    let deny = json!({"targetRef": target, "action": "Deny", "rules": [rule]});
    [
        object("JWTPolicy", route, &jwt),
        object("AuthorizationPolicy", route, &deny),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_work_through_a_sidecar_a_gateway_and_envoy() -> anyhow::Result<()> {
    let (cluster, provider) = (Cluster::bootstrap(1).await?, ports::free());
    let arguments = [
        repository("tests/peers/node/oidc.js"),
        provider.port().to_string().into(),
    ];
    let process = Process::start("provider", cluster.path(), Path::new("node"), &arguments)?;
    let mut fixture = Fixture::start(cluster, &["one", "two", "native"]).await?;
    let application = Application::start("envoy").await?;
    let plan = SidecarSpec::server(NAMESPACE, "envoy", "http", application.address());
    let _envoy = Sidecar::start(&fixture.mesh.cluster, plan.with_kind(SidecarKind::Envoy)).await?;
    let services = ["native", "envoy"].map(|name| (name, name));
    let listeners = fixture.mesh.add_services("http", &services).await?;
    let reader = wait::until("the provider issues a token", TIMEOUT, async || {
        fetch_token(provider, AUDIENCE, "read")
            .await
            .with_context(|| process.tail())
    })
    .await?;
    let writer = fetch_token(provider, AUDIENCE, "read+write").await?;
    let foreign = fetch_token(provider, "https://other.test", "write").await?;

    let jwt = json!({"allowedUrls": [format!("http://{provider}/*")], "allowedNetworks": ["127.0.0.0/8"]});
    let rules =
        |service| [("secure", "/secure"), ("rest", "/")].map(|it| named_rule(it.0, it.1, service));
    let mut objects = vec![
        object_in(
            "maille-system",
            "MeshSettings",
            "default",
            &json!({"mtls": {"mode": "Strict"}, "jwt": jwt}),
        ),
        http_route("web", &rules("one")),
        http_route("other", &[named_rule("other", "/other", "two")]),
        route("native", &json!(rules("native"))),
        route("envoy", &json!(rules("envoy"))),
    ];
    objects.extend(
        ["web", "native", "envoy"]
            .map(|it| policies(it, provider))
            .concat(),
    );
    fixture.apply(&objects).await?;

    let entries = [
        ("the sidecar", EdgeClient::http(listeners[0]), 401),
        ("Envoy", EdgeClient::http(listeners[1]), 403),
        ("the gateway", fixture.https.clone(), 401),
    ];
    for (name, client, wrong_audience) in entries {
        client
            .await_status("GET /secure", 401)
            .await
            .context(name)?;
        let mut connection = client.connect().await?;
        for (line, token, status) in [
            ("GET /", "", 200),
            ("GET /secure/a", reader.as_str(), 200),
            ("PUT /secure/a", &reader, 403),
            ("PUT /secure/a", &writer, 200),
            ("GET /secure/a", &foreign, wrong_audience),
            ("GET /secure/a", &writer[..writer.len() - 4], 401),
        ] {
            let response = connection.send(request_with_token(line, token)?).await?;
            ensure!(
                response.status == status,
                "`{line}` at {name}: expected {status}, got {response:?}"
            );
            if status == 200 && !token.is_empty() {
                ensure!(
                    response.echoed()?.header("x-client") == "shop",
                    "{response:?}"
                );
            }
        }
        let seen = forged_claim(&client, "GET /").await?;
        ensure!(seen.is_empty(), "{name} passes a forged claim: {seen}");
    }
    let seen = forged_claim(&fixture.https, "GET /other").await?;
    ensure!(
        seen == "annann",
        "an unrelated backend has lost its header: {seen}"
    );
    Ok(())
}

/// Sends the claim header in two spellings, and returns the values that reach the application.
async fn forged_claim(client: &EdgeClient, line: &str) -> anyhow::Result<String> {
    let mut seen = String::new();
    for name in ["x-client", "x_client"] {
        let mut request = request_with_token(line, "")?;
        request.headers_mut().insert(name, "ann".parse()?);
        let response = client.connect().await?.send(request).await?;
        // Envoy denies what it cannot remove.
        if response.status != 403 {
            seen += &response.echoed()?.header(name);
        }
    }
    Ok(seen)
}
