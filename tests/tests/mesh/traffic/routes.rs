//! `maille routes`: the figures of each rule, and path templates where there is no route.

use anyhow::{Context, ensure};
use maille_tests::mesh::route;
use serde_json::json;

use super::fixture::{Fixture, send};

/// Checks that the line of a table that contains `key` also contains each of `cells`.
fn check_line(table: &str, key: &str, cells: &[&str]) -> anyhow::Result<()> {
    let line = table.lines().find(|line| line.contains(key));
    let line = line.with_context(|| format!("no {key} in\n{table}"))?;
    ensure!(
        cells.iter().all(|cell| line.contains(cell)),
        "expected {cells:?} for {key} in\n{table}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_and_path_templates_have_their_own_figures() -> anyhow::Result<()> {
    let mut fixture = Fixture::start().await?;
    let _api = fixture.add_server("api", "http").await?;
    let _users = fixture.add_server("users", "http").await?;
    let [api, users] = fixture.add_client("caller", ["api", "users"]).await?;
    let rules = ["/checkout", "/orders", "/idle"].map(|prefix| {
        json!({
            "matches": [{"path": {"type": "PathPrefix", "value": prefix}}],
            "backendRefs": [{"name": "api", "port": 80}],
        })
    });
    fixture.apply(&route("api", &json!(rules))).await?;
    fixture.retry_gateway_errors().await?;

    send(api, 3, "POST /checkout x-reply-status=500", 500).await?;
    send(api, 1, "POST /checkout", 200).await?;
    let retried = "GET /orders/{} x-key={} x-reply-status=503 x-fail-first=1";
    send(api, 5, retried, 200).await?;
    send(users, 6, "GET /users/{}?token=s3cret", 200).await?;
    send(users, 2, "DELETE /users/{} x-reply-status=500", 500).await?;

    let admin = fixture.admin();
    let checkout = json!({"requests": 4, "failed": 3, "retries": 0, "errors": {"HTTP 500": 3}});
    let orders = json!({"requests": 5, "failed": 0, "retries": 5});
    let by_rule = json!([
        {"route": "api", "rule": 1, "traffic": checkout},
        {"route": "api", "rule": 2, "traffic": orders},
        {"route": "api", "rule": 3, "traffic": {"requests": 0, "successRate": null}},
    ]);
    admin.await_json("routes svc/api", &by_rule).await?;
    let by_path = json!([
        {"service": "api", "operation": "POST /checkout", "traffic": checkout},
        {"service": "api", "operation": "GET /orders/{id}", "traffic": orders},
        {"service": "users", "operation": "GET /users/{id}", "traffic": {"succeeded": 6}},
        {"service": "users", "operation": "DELETE /users/{id}", "traffic": {"failed": 2}},
    ]);
    admin.await_json("routes --by-path", &by_path).await?;

    let table = admin.run("routes").await?.stdout;
    check_line(&table, "/checkout", &["25.00%", "HTTP 500 (3)"])?;
    // Every request succeeded, but only every second attempt.
    check_line(&table, "/orders", &["100.00%", "50.00%"])?;
    check_line(&table, "GET /users/{id}", &["100.00%"])?;
    let table = admin.run("routes users").await?.stdout;
    ensure!(!table.contains("/checkout"), "{table}");
    check_line(&table, "DELETE /users/{id}", &["HTTP 500 (2)"])
}
