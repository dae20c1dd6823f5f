//! The buckets and labels of the metrics, and the fields and headers of the access log.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::mesh::{Mesh, NAMESPACE, object, object_in, send_line};
use maille_tests::process::Process;
use maille_tests::sidecar::{Sidecar, SidecarKind};
use maille_tests::wait;
use serde_json::{Value, json};

for_each_kind!(metrics_and_logs_follow_the_settings_without_a_restart);

/// Envoy flushes its latency histograms every 5 s.
const TIMEOUT: Duration = Duration::from_secs(20);
const REQUEST: &str = "GET /cart x-tenant=ann authorization=swordfish x-next=/a?code=swordfish x-id=eyJhbGciOiJFUzI1NiJ9.e30.c2ln";

/// Returns the last complete line of a proxy's access log.
fn last_line(sidecar: &Sidecar) -> anyhow::Result<Value> {
    let process = sidecar.envoy.as_ref().or(sidecar.process.as_ref());
    let log = process.map(Process::log).unwrap_or_default();
    ensure!(!log.contains("swordfish"), "{log}");
    let mut lines = log.lines().rev().filter(|line| line.contains("\"status\""));
    let line = lines.find_map(|line| serde_json::from_str(line).ok());
    line.context("nothing is logged")
}

async fn metrics_and_logs_follow_the_settings_without_a_restart(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["api"]).await?;
    let listen = mesh.add_service("api", "api").await?;
    let settings = json!({
        "metrics": {"buckets": ["250ms", "90s"], "zone": true, "labels": ["app", "absent"]},
        "accessLog": {
            "format": "json", "outbound": true, "fields": ["status", "peer"],
            "headers": ["X-Tenant", "Authorization", "x-next", "x-id", "x-absent"],
        },
    });
    let objects = [
        object_in("maille-system", "MeshSettings", "default", &settings),
        object(
            "Workload",
            "api",
            &json!({"serviceAccount": "api", "locality": "eu/eu-1"}),
        ),
    ];
    mesh.apply(&objects.join("\n---\n")).await?;

    let server = &mesh.servers["api"].sidecar;
    let is_native = kinds[0] == SidecarKind::Native;
    let mut expected = json!({
        "status": 200, "peer": mesh.caller.identity(),
        "header_x_tenant": "ann", "header_authorization": "*", "header_x_id": "*",
        // Envoy hides the names of parameters too.
        "header_x_next": if is_native { "/a?code=*" } else { "/a?*" },
    });
    wait::until_slow("the server follows the settings", TIMEOUT, async || {
        send_line(listen, REQUEST).await?;
        let line = last_line(server)?;
        ensure!(line == expected, "{line}");

        let metrics = server.metrics().await?;
        let service = format!(r#"service="{NAMESPACE}/api:80""#);
        let mut bounds = BTreeSet::new();
        for series in metrics.lines().filter(|line| line.contains(&service)) {
            let has_labels = series.contains(r#"label_app="api",zone="eu-1""#);
            ensure!(has_labels && !series.contains("label_absent"), "{series}");
            bounds.extend(
                series
                    .split(r#"le=""#)
                    .skip(1)
                    .filter_map(|it| it.split('"').next()),
            );
        }
        ensure!(bounds == ["+Inf", "0.25", "90.0"].into(), "{bounds:?}");
        Ok(())
    })
    .await?;

    if is_native {
        expected["direction"] = json!("outbound");
        expected["peer"] = json!(server.identity());
        wait::until("the client logs its call", TIMEOUT, async || {
            let line = last_line(&mesh.caller)?;
            ensure!(line == expected, "{line}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}
