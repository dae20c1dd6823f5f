//! A user of one namespace learns no name from another, neither from an output nor by a filter. A
//! viewer learns no path.

use anyhow::ensure;
use maille_tests::application::Application;
use maille_tests::sidecar::SidecarSpec;
use serde_json::json;

use super::fixture::{Fixture, send};
use super::live::LiveCommand;
use super::user::User;
use crate::security::admin_roles::issue_certificate;

/// The other namespace, its client and its server.
const HIDDEN_NAMES: [&str; 3] = ["bank", "teller", "vault"];
/// Has no digit, so its template is the path itself.
const SECRET_PATH: &str = "/invite/swordfish";

async fn user_of_shop(fixture: &Fixture, role: &str) -> anyhow::Result<User> {
    let grant = ["--role", role, "--namespace", "shop"];
    let directory = issue_certificate(&fixture.cluster, role, &grant).await?;
    Ok(User::new(&fixture.cluster, &directory))
}

fn has_hidden_name(output: &str) -> bool {
    HIDDEN_NAMES.iter().any(|name| output.contains(name))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_of_one_namespace_sees_no_name_from_another() -> anyhow::Result<()> {
    let mut fixture = Fixture::start().await?;
    let _api = fixture.add_server("api", "http").await?;
    let application = Application::start("vault").await?;
    let plan = SidecarSpec::server("bank", "vault", "http", application.address());
    fixture.add_service(plan, "http").await?;
    let [outgoing] = fixture.add_client("caller", ["bank/vault"]).await?;
    let plan = SidecarSpec::client("bank", "teller");
    let [incoming, foreign] = fixture.add_client_with(plan, ["api", "bank/vault"]).await?;
    let viewer = user_of_shop(&fixture, "viewer").await?;
    let editor = user_of_shop(&fixture, "editor").await?;

    let tap = LiveCommand::start(&editor, "tap -A -o json", 2).await?;
    send(foreign, 3, "GET /", 200).await?;
    send(incoming, 1, &format!("GET {SECRET_PATH}"), 200).await?;
    send(outgoing, 1, "GET /", 200).await?;
    let crossing = json!([
        {"client": {"kind": "Hidden"}, "server": {"name": "api"}},
        {"client": {"name": "caller"}, "server": {"kind": "Hidden"}},
    ]);
    tap.await_events(&crossing).await?;
    let events = tap.process.log();
    ensure!(!has_hidden_name(&events), "{events}");

    // The administrator shows that both ends have reported everything.
    let admin = fixture.admin();
    let all = json!({"edges": [
        {"client": {"name": "teller"}, "server": {"name": "api"}, "requests": 1},
        {"client": {"name": "caller"}, "server": {"name": "vault"}, "requests": 1},
        {"client": {"name": "teller"}, "server": {"name": "vault"}, "requests": 3},
    ]});
    admin.await_json("edges -A", &all).await?;
    let sent = [
        ("stat workload/caller", json!({"requests": 1})),
        ("stat svc/api", json!({"requests": 1})),
    ];
    admin.await_rows(&sent).await?;
    let visible = json!({"edges": crossing});
    viewer.await_json("edges -A", &visible).await?;

    // A forbidden namespace does not look idle.
    for command in ["stat", "stat pod", "edges", "authz", "routes --by-path"] {
        let output = viewer.try_run(&format!("{command} -n bank")).await?;
        let is_denied = output.code == Some(6) && output.stderr.contains("namespace bank");
        ensure!(is_denied, "{command}: {output:?}");
    }

    check_paths(&viewer, &editor).await?;
    let mut leaks = leaking_outputs(&viewer).await?;
    leaks.extend(leaking_filters(&viewer).await?);
    ensure!(leaks.is_empty(), "{}", leaks.join("\n"));
    Ok(())
}

/// Checks that only the user who may tap sees a path, and that the other learns the reason.
async fn check_paths(viewer: &User, editor: &User) -> anyhow::Result<()> {
    for line in ["routes", "routes --by-path -o json"] {
        let output = editor.run(line).await?;
        ensure!(output.stdout.contains(SECRET_PATH), "{line}: {output:?}");
    }
    for line in ["routes", "routes --by-path -o json", "authz suggest"] {
        let output = viewer.try_run(line).await?;
        let is_hidden = !format!("{output:?}").contains(SECRET_PATH);
        let has_reason = output.stderr.contains("permission to tap");
        ensure!(is_hidden && has_reason, "{line}: {output:?}");
    }
    Ok(())
}

/// Describes each output that has a hidden name.
async fn leaking_outputs(viewer: &User) -> anyhow::Result<Vec<String>> {
    let mut leaks = Vec::new();
    for command in [
        "stat -A",
        "stat ns -A",
        "stat pod -A",
        "stat workload",
        "edges -A",
        "routes",
        "routes --by-path -A",
        "authz -A",
        "authz suggest -A --ports-only",
    ] {
        for format in ["wide", "json"] {
            let line = format!("{command} -o {format}");
            let mut output = viewer.run(&line).await?;
            // As released, `loads` names every Service that the user's own workloads call.
            if let Ok(serde_json::Value::Object(mut fields)) = serde_json::from_str(&output.stdout)
            {
                fields.remove("loads");
                output.stdout = json!(fields).to_string();
            }
            let text = format!("{}{}", output.stdout, output.stderr);
            if has_hidden_name(&text) {
                leaks.push(format!("`maille {line}` shows a hidden name:\n{text}"));
            }
        }
    }
    Ok(leaks)
}

/// Describes each filter that matches traffic by a hidden name, and so confirms that name.
async fn leaking_filters(viewer: &User) -> anyhow::Result<Vec<String>> {
    let mut leaks = Vec::new();
    for (line, key) in [
        ("edges --from bank/teller", "edges"),
        ("edges --from ns/bank", "edges"),
        ("edges -A --from teller", "edges"),
        ("edges --to bank/vault", "edges"),
        ("edges -A --to pod/vault", "edges"),
        ("authz --from bank/teller", "decisions"),
        ("stat --from bank/teller", "rows"),
        ("stat --from bank/teller", "loads"),
        ("stat workload --to bank/vault", "rows"),
    ] {
        let output = viewer.json(line).await?;
        if output[key] != json!([]) {
            leaks.push(format!("`maille {line}` has {key}: {}", output[key]));
        }
    }
    Ok(leaks)
}
