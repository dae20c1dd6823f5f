//! "api is failing: who calls it, on which route, and why?" `/checkout/` fails every second
//! request, a policy denies one caller, and another caller has no sidecar.

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::kubernetes::{Kubernetes, caller, server};
use maille_tests::mesh::object_in;
use maille_tests::{subset, wait};
use serde_json::{Value, json};

use crate::sync::SETTLE_TIMEOUT;

pub(crate) const NAMESPACE: &str = "store";
const POLICY: &str = "store/no-intruder";

/// httpd runs `index.cgi` for a directory that has no index page.
const API: &str = r#"trap 'exit 0' TERM
mkdir -p /tmp/w/cgi-bin /tmp/w/checkout
echo ok > /tmp/w/index.html
cat > /tmp/w/cgi-bin/index.cgi <<'END'
#!/bin/sh
status='200 OK'
if rm /tmp/fail 2>/dev/null; then status='500 Internal Server Error'; else touch /tmp/fail; fi
printf 'HTTP/1.1 %s\r\nContent-Length: 0\r\nConnection: close\r\n\r\n' "$status"
END
chmod +x /tmp/w/cgi-bin/index.cgi
httpd -f -p 8080 -h /tmp/w & wait"#;

/// Runs the checks on a cluster whose controllers ask for a report every second.
pub(crate) async fn check_each_command_names_its_part(cluster: &Kubernetes) -> anyhow::Result<()> {
    deploy(cluster).await?;
    let result = check_commands(cluster).await;
    for line in [
        "stat deploy",
        "stat svc",
        "stat --from caller",
        "routes svc/api",
        "authz",
        "edges",
        "tap deploy/api --duration=3s",
    ] {
        let output = run(cluster, line).await;
        let output = output.unwrap_or_else(|error| format!("{error:#}"));
        eprintln!("$ maille {line}\n{output}");
    }
    result
}

async fn check_commands(cluster: &Kubernetes) -> anyhow::Result<()> {
    check_stat(cluster).await?;
    check_routes(cluster).await?;
    check_authz(cluster).await?;
    check_edges(cluster).await?;
    check_tap(cluster).await
}

/// Makes the Deployment among `objects` run a shell script instead of a demo application.
pub(crate) fn with_script(mut objects: Vec<Value>, script: &str, is_meshed: bool) -> Vec<Value> {
    for deployment in objects.iter_mut().filter(|it| it["kind"] == "Deployment") {
        let pod = &mut deployment["spec"]["template"];
        if !is_meshed {
            pod["metadata"]["labels"]["maille.dev/inject"] = json!("disabled");
        }
        let container = &mut pod["spec"]["containers"][0];
        container["image"] = json!("localhost/busybox:1");
        container["command"] = json!(["/bin/sh", "-c", script]);
    }
    objects
}

async fn deploy(cluster: &Kubernetes) -> anyhow::Result<()> {
    let metadata = json!({"name": NAMESPACE, "labels": {"maille.dev/inject": "enabled"}});
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
    cluster.apply(&namespace.to_string()).await?;
    let api = with_script(server("api", 1), API, true);
    cluster.apply_in(NAMESPACE, api).await?;
    let intruder = format!("spiffe://cluster.local/ns/{NAMESPACE}/sa/intruder");
    let deny = json!({
        "selector": {"matchLabels": {"app": "api"}},
        "action": "Deny",
        // `policies` routes this Service to a host outside the mesh.
        "routedBackends": "EnforceWherePossible",
        // With a trust domain, the rule spares the caller that has no sidecar.
        "rules": [{"from": [{"identities": [intruder], "trustDomains": ["cluster.local"]}]}],
    });
    let policy = object_in(NAMESPACE, "AuthorizationPolicy", "no-intruder", &deny);
    let file = cluster.directory().join("no-intruder.json");
    std::fs::write(&file, policy)?;
    let file = file.to_str().context("the path is not UTF-8")?;
    cluster.maille(&["apply", "-f", file]).await?;
    cluster.await_rollout(NAMESPACE, "deployment/api").await?;

    let mut callers = Vec::new();
    for (name, path, is_meshed) in [
        ("caller", "/checkout/", true),
        ("intruder", "/", true),
        ("legacy", "/", false),
    ] {
        let url = format!("http://api.{NAMESPACE}.svc.cluster.local{path}");
        let script = format!("trap exit TERM; while :; do wget -qO /dev/null {url}; sleep 1; done");
        let objects = caller(name, "api:80", 1.0, false);
        callers.extend(with_script(objects, &script, is_meshed));
    }
    cluster.apply_in(NAMESPACE, callers).await
}

/// Runs a command in the namespace, and returns its stdout followed by its stderr.
pub(crate) async fn run(cluster: &Kubernetes, line: &str) -> anyhow::Result<String> {
    let kubeconfig = format!("--kubeconfig={}", cluster.kubeconfig().display());
    let mut arguments = vec![kubeconfig.as_str()];
    arguments.extend(line.split(' '));
    arguments.extend(["-n", NAMESPACE]);
    let output = cluster.on_node(&Binaries::get().cli(), &arguments).await?;
    ensure!(output.code == Some(0), "maille {line}: {output:?}");
    Ok(format!("{}{}", output.stdout, output.stderr))
}

/// Waits until the JSON output of a command passes `check`.
async fn await_json(
    cluster: &Kubernetes,
    line: &str,
    check: impl Fn(&Value) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut arguments: Vec<&str> = line.split(' ').collect();
    arguments.extend(["-n", NAMESPACE, "-t", "15m", "-o", "json"]);
    wait::until_slow(&format!("maille {line}"), SETTLE_TIMEOUT, async || {
        let output: Value = serde_json::from_str(&cluster.maille(&arguments).await?)?;
        check(&output).with_context(|| output.to_string())
    })
    .await
}

fn row<'a>(rows: &'a Value, expected: &Value) -> anyhow::Result<&'a Value> {
    subset::find(rows, expected).with_context(|| format!("no row has {expected}"))
}

/// Checks that each of these counts is at least two.
fn ensure_counted(row: &Value, keys: &[&str]) -> anyhow::Result<()> {
    for key in keys {
        ensure!(row[*key].as_u64() >= Some(2), "too few {key} in {row}");
    }
    Ok(())
}

fn deployment(name: &str) -> Value {
    json!({"kind": "Deployment", "namespace": NAMESPACE, "name": name})
}

async fn check_stat(cluster: &Kubernetes) -> anyhow::Result<()> {
    let api = json!({"name": "api", "pods": 1, "meshedPods": 1});
    for line in ["stat deploy", "stat svc"] {
        await_json(cluster, line, |output| {
            let api = row(&output["rows"], &api)?;
            ensure!(api["p99Seconds"].is_number(), "no latency");
            ensure_counted(api, &["succeeded", "failed", "denied"])
        })
        .await?;
    }
    await_json(cluster, "stat deploy/legacy", |output| {
        row(&output["rows"], &json!({"pods": 1, "meshedPods": 0})).map(drop)
    })
    .await?;
    await_json(cluster, "stat --from caller", |output| {
        let api = row(&output["rows"], &json!({"name": "api", "denied": 0}))?;
        ensure_counted(api, &["succeeded", "failed"])
    })
    .await?;
    await_json(cluster, "stat --from intruder", |output| {
        let api = row(&output["rows"], &json!({"name": "api", "succeeded": 0}))?;
        ensure_counted(api, &["denied"])
    })
    .await
}

async fn check_routes(cluster: &Kubernetes) -> anyhow::Result<()> {
    await_json(cluster, "routes svc/api --by-path", |output| {
        let traffic = &row(output, &json!({"operation": "GET /checkout/"}))?["traffic"];
        let [succeeded, failed] = [&traffic["succeeded"], &traffic["errors"]["HTTP 500"]]
            .map(|count| count.as_u64().unwrap_or_default());
        ensure!(
            failed > 0 && succeeded.abs_diff(failed) <= 1,
            "{succeeded} succeeded and {failed} failed"
        );
        Ok(())
    })
    .await
}

async fn check_authz(cluster: &Kubernetes) -> anyhow::Result<()> {
    let decisions = [
        json!({"client": deployment("intruder"), "decision": "denied", "policy": POLICY}),
        json!({"client": deployment("caller"), "decision": "allowed"}),
        json!({"client": deployment("legacy"), "decision": "allowed", "clientIdentity": ""}),
    ];
    await_json(cluster, "authz deploy/api", |output| {
        let mut decisions = decisions.iter();
        decisions.try_for_each(|it| row(&output["decisions"], it).map(drop))
    })
    .await
}

async fn check_edges(cluster: &Kubernetes) -> anyhow::Result<()> {
    await_json(cluster, "edges", |output| {
        for (client, security) in [
            ("caller", "mtls"),
            ("intruder", "mtls"),
            ("legacy", "plaintext"),
        ] {
            let (client, server) = (deployment(client), deployment("api"));
            let edge = json!({"client": client, "server": server, "security": security});
            row(&output["edges"], &edge)?;
        }
        Ok(())
    })
    .await?;
    let output = run(cluster, "edges --plaintext").await?;
    ensure!(
        output.contains("store/deploy/legacy")
            && !output.contains("deploy/caller")
            && output.contains("strict mTLS would reject"),
        "{output}"
    );
    Ok(())
}

async fn check_tap(cluster: &Kubernetes) -> anyhow::Result<()> {
    for (filter, expected) in [
        ("--status=5xx", ["store/caller-", "GET /checkout/  500"]),
        ("--denied", ["store/intruder-", POLICY]),
        ("--from=deploy/legacy", ["store/legacy-", "tls=none"]),
    ] {
        let line = format!("tap deploy/api {filter} --limit=1 --duration=30s");
        let output = run(cluster, &line).await?;
        ensure!(
            expected.iter().all(|text| output.contains(text)),
            "maille {line}: expected {expected:?} in\n{output}"
        );
    }
    Ok(())
}
