//! `maille authz suggest` admits exactly the observed traffic, and `maille authz` shows the result.

use anyhow::ensure;
use serde_json::{Value, json};

use super::fixture::{Fixture, send};

/// The name of the policy that is suggested for the server.
const SUGGESTED: &str = "shop/allow-workload-api";
/// The policy column for traffic that default deny rejected.
const NO_RULE: &str = "(no rule allows it)";

fn decision(client: &str, decision: &str, policy: &str, requests: u64) -> Value {
    json!({
        "server": {"name": "api"}, "port": 80, "client": {"name": client},
        "decision": decision, "policy": policy, "requests": requests,
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn suggested_policies_admit_only_the_observed_traffic() -> anyhow::Result<()> {
    let mut fixture = Fixture::start().await?;
    let application = fixture.add_server("api", "http").await?;
    let [caller] = fixture.add_client("caller", ["api"]).await?;
    let [stranger] = fixture.add_client("stranger", ["api"]).await?;
    fixture.deny_admin_path().await?;
    let admin = fixture.admin();

    send(caller, 3, "GET /orders/{}", 200).await?;
    send(caller, 1, "POST /checkout", 200).await?;
    send(caller, 2, "GET /admin", 403).await?;
    let mut decisions = vec![
        decision("caller", "allowed", "(default)", 4),
        decision("caller", "denied", "shop/no-admin", 2),
    ];
    let expected = json!({"decisions": decisions});
    admin.await_json("authz", &expected).await?;
    let audited = admin.run("authz suggest --audit").await?.stdout;
    let enforced = admin.run("authz suggest").await?.stdout;
    ensure!(
        !enforced.contains("/admin"),
        "a denied request is admitted:\n{enforced}"
    );

    fixture.apply(&audited).await?;
    send(stranger, 2, "GET /orders/{}", 200).await?;
    decisions.push(decision("stranger", "audited", SUGGESTED, 2));

    fixture.apply(&enforced).await?;
    let default_deny = json!({"defaultAuthorization": "Deny"});
    fixture.apply_settings(&default_deny).await?;
    let before = application.requests();
    send(caller, 1, "GET /orders/99", 200).await?;
    send(caller, 1, "POST /checkout", 200).await?;
    send(caller, 1, "GET /users", 403).await?;
    send(caller, 1, "DELETE /orders/1", 403).await?;
    send(stranger, 3, "GET /orders/{}", 403).await?;
    let reached = application.requests() - before;
    ensure!(reached == 2, "{reached} requests reached the application");
    decisions.extend([
        decision("caller", "allowed", SUGGESTED, 2),
        decision("caller", "denied", NO_RULE, 2),
        decision("stranger", "denied", NO_RULE, 3),
    ]);
    let expected = json!({"decisions": decisions});
    admin.await_json("authz", &expected).await?;
    Ok(())
}
