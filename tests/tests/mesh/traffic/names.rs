//! A name that one command prints, or that DNS resolves, is accepted by the others.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::mesh::{NAMESPACE, object, service};
use maille_tests::sidecar::SidecarSpec;
use serde_json::{Value, json};

use super::fixture::{Fixture, send};
use super::live::LiveCommand;
use super::user::User;

/// Returns a cell of the first row of a command's table.
async fn cell(user: &User, line: &str, column: &str) -> anyhow::Result<String> {
    let text = user.run(line).await?.stdout;
    let mut rows = text.lines().map(str::split_whitespace);
    let cells = rows.next().zip(rows.next());
    let cell = cells.and_then(|(headers, cells)| headers.zip(cells).find(|(it, _)| *it == column));
    let (_, cell) = cell.with_context(|| format!("`{line}` has no {column}:\n{text}"))?;
    Ok(cell.to_owned())
}

/// Fails unless a command lists one entry, which has the three requests.
async fn expect_requests(user: &User, line: &str, list: &str) -> anyhow::Result<()> {
    let output = user.json(&format!("{line} -t 10m")).await?;
    let entries = output[list].as_array().into_iter().flatten();
    let counts = Vec::from_iter(entries.map(|it| &it["requests"]));
    ensure!(counts == [&json!(3)], "maille {line}: {output}");
    Ok(())
}

async fn expect_denial(user: &User, from: &str, url: &str) -> anyhow::Result<()> {
    let answer = user.json(&format!("why --from {from} {url}")).await?;
    let objects = answer["results"].as_array().into_iter().flatten();
    let objects = Vec::from_iter(objects.map(|it| &it["object"]));
    let expected = Value::from("AuthorizationPolicy shop/closed");
    ensure!(objects == [&expected], "why --from {from} {url}: {answer}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_command_accepts_the_names_that_another_prints() -> anyhow::Result<()> {
    let mut fixture = Fixture::start().await?;
    // The Service and its workload have different names, so that a wrong kind finds nothing.
    let application = Application::start("api-1").await?;
    let plan = SidecarSpec::server(NAMESPACE, "api-1", "http", application.address());
    fixture.add_service(plan, "http").await?;
    let user = fixture.admin();
    user.run("delete shop/svc/api-1").await?;
    fixture
        .apply(&service("api", "api-1", "http").to_string())
        .await?;
    let [listen] = fixture.add_client("web", ["api"]).await?;
    send(listen, 3, "GET /", 200).await?;
    let sent = json!({"requests": 3});
    user.await_rows(&[
        ("stat workload/web", sent.clone()),
        ("stat pod/api-1", sent),
    ])
    .await?;
    let rules = json!([{"from": [{"identities": [fixture.sidecars["web"].identity()]}]}]);
    let spec = json!({"action": "Deny", "rules": rules});
    fixture
        .apply(&object("AuthorizationPolicy", "closed", &spec))
        .await?;

    let mut clients = BTreeSet::from(["web", "workload/web", "shop/sa/web"].map(str::to_owned));
    for (line, column) in [
        ("stat workload/web", "NAME"),
        ("edges", "CLIENT"),
        ("edges", "IDENTITY"),
        ("authz", "CLIENT"),
    ] {
        clients.insert(cell(&user, line, column).await?);
    }
    clients.insert(fixture.sidecars["web"].identity());
    for name in &clients {
        expect_requests(&user, &format!("stat --from {name}"), "rows").await?;
        expect_requests(&user, &format!("edges --from {name}"), "edges").await?;
        expect_requests(&user, &format!("edges {name}"), "edges").await?;
        expect_requests(&user, &format!("authz --from {name}"), "decisions").await?;
        expect_denial(&user, name, "api").await?;
    }

    let port = fixture.sidecars["api-1"].plan.ports[0].1;
    let mut servers = BTreeSet::from([
        "shop/svc/api".to_owned(),
        "shop/api:80".to_owned(),
        format!("shop/api-1:{port}"),
        "api.shop".to_owned(),
        "api.shop.mesh".to_owned(),
        "api.shop.svc.cluster.local".to_owned(),
        user.run("get svc api -o name")
            .await?
            .stdout
            .trim()
            .to_owned(),
    ]);
    for (line, column) in [("stat", "NAME"), ("edges", "SERVER"), ("authz", "SERVER")] {
        servers.insert(cell(&user, line, column).await?);
    }
    for name in &servers {
        expect_requests(&user, &format!("stat {name}"), "rows").await?;
        expect_requests(&user, &format!("stat workload --to {name}"), "rows").await?;
        expect_requests(&user, &format!("edges --to {name}"), "edges").await?;
        expect_requests(&user, &format!("authz {name}"), "decisions").await?;
        let paths = user
            .json(&format!("routes {name} --by-path -t 10m"))
            .await?;
        ensure!(
            paths[0]["traffic"]["requests"] == 3,
            "routes {name}: {paths}"
        );
        expect_denial(&user, "web", name).await?;
    }

    let line = "tap shop/web --to api-1.instance.api.shop.mesh -o json";
    let tap = LiveCommand::start(&user, line, 1).await?;
    send(listen, 1, "GET /", 403).await?;
    tap.await_events(&json!([{"status": 403}])).await?;
    for line in ["stat deplyo", "stat deplyo/api", "edges deplyo/api"] {
        let output = user.try_run(line).await?;
        ensure!(output.code == Some(2), "{line}: {output:?}");
    }
    Ok(())
}
