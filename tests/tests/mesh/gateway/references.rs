//! References across namespaces. `apply` rejects a forbidden one with Gateway API's reason. One
//! that becomes forbidden later stops working, and has that reason in its status.

use anyhow::{Context, ensure};
use maille_tests::gateway::{
    EdgeClient, GATEWAY, https_listener, listener, parent, prefix_rule, secret_grant,
};
use maille_tests::mesh::{HOST, object, object_in, send_line};
use maille_tests::ports;
use serde_json::json;

use super::fixture::Fixture;

/// A namespace other than the Gateway's.
const TEAM: &str = "team";

async fn check_rejected(fixture: &Fixture, objects: &[String], reason: &str) -> anyhow::Result<()> {
    let error = fixture.apply(objects).await.err();
    let error = error.with_context(|| format!("accepted, instead of {reason}"))?;
    let message = format!("{error:#}");
    ensure!(message.contains(reason), "no {reason} in {message}");
    Ok(())
}

/// Checks that `get` and `describe` report the reason for the objects of a kind.
async fn check_status(fixture: &Fixture, kind: &str, reason: &str) -> anyhow::Result<()> {
    for line in [
        format!("get {kind} -A -o json"),
        format!("describe {kind} -A"),
    ] {
        let output = fixture.admin().run(&line).await?.stdout;
        ensure!(output.contains(reason), "{line}: no {reason} in\n{output}");
    }
    Ok(())
}

fn team_namespace(exposed: &str) -> String {
    let metadata = json!({"name": TEAM, "labels": {"exposed": exposed}});
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}).to_string()
}

pub(super) async fn check_route_from_another_namespace(
    fixture: &mut Fixture,
) -> anyhow::Result<()> {
    let mut rule = prefix_rule("/team", "one");
    rule["backendRefs"] = json!([]);
    let redirect = json!({"hostname": "team.test"});
    rule["filters"] = json!([{"type": "RequestRedirect", "requestRedirect": redirect}]);
    let spec = json!({"parentRefs": [parent()], "rules": [rule]});
    let route = object_in(TEAM, "HTTPRoute", "team", &spec);
    check_rejected(
        fixture,
        std::slice::from_ref(&route),
        "NotAllowedByListeners",
    )
    .await?;

    let address = ports::free();
    let mut shared = listener("shared", "HTTP", address.port());
    let selector = json!({"matchLabels": {"exposed": "true"}});
    shared["allowedRoutes"] = json!({"namespaces": {"from": "Selector", "selector": selector}});
    let objects = [fixture.add_listener(shared), team_namespace("true"), route];
    fixture.apply(&objects).await?;
    // On the listener `http`, the route `web` gets the request.
    for (address, expected) in [(address, 302), (fixture.http.address, 200)] {
        let response = send_line(address, "GET /team").await?;
        ensure!(response.status == expected, "{address}: {response:?}");
    }

    fixture.apply(&[team_namespace("false")]).await?;
    let response = send_line(address, "GET /team").await?;
    ensure!(response.status == 404, "{response:?}");
    check_status(fixture, "httproutes", "NotAllowedByListeners").await
}

pub(super) async fn check_secret_in_another_namespace(fixture: &mut Fixture) -> anyhow::Result<()> {
    let client = EdgeClient::https(ports::free(), fixture.authority.client_config(None)?);
    let certificate = fixture.authority.issue(HOST)?;
    fixture.apply(&[certificate.secret(TEAM, "team")]).await?;
    let original = fixture.spec.clone();
    let mut borrowing = https_listener("borrowing", client.address.port(), &["team"]);
    borrowing["tls"]["certificateRefs"][0]["namespace"] = json!(TEAM);
    let gateway = [fixture.add_listener(borrowing)];
    check_rejected(fixture, &gateway, "RefNotPermitted").await?;

    fixture.apply(&[secret_grant(TEAM)]).await?;
    fixture.apply(&gateway).await?;
    let served = client.connect().await?.certificate;
    ensure!(served == Some(certificate.der), "another certificate");

    fixture.delete("ReferenceGrant", TEAM, "gateways").await?;
    let result = client.connect().await;
    ensure!(result.is_err(), "the Secret is used without a grant");
    check_status(fixture, "gateways", "RefNotPermitted").await?;
    // The other listeners still work.
    let mut connection = fixture.https.connect().await?;
    fixture.check(&mut connection, ["GET /", ""], 200).await?;

    fixture.spec = original;
    let gateway = object("Gateway", GATEWAY, &fixture.spec);
    fixture.apply(&[gateway]).await
}
