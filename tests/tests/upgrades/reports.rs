//! Statistics and mesh-wide rate limits work between all versions of sidecars and controllers.
//! Their streams use the xDS connection only if both ends are current.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::{Binaries, Release};
use maille_tests::mesh::{self, Mesh, NAMESPACE, object, route};
use maille_tests::sidecar::SidecarKind;
use maille_tests::wait;
use serde_json::{Value, json};

use crate::{released_cluster, replace_all};

/// Less than the time after which a sidecar without an xDS connection reports on another.
const TIMEOUT: Duration = Duration::from_secs(50);
/// The first has a released sidecar.
const SERVERS: [&str; 2] = ["old", "new"];

#[tokio::test(flavor = "multi_thread")]
async fn statistics_and_rate_limits_survive_an_upgrade_and_a_rollback() -> anyhow::Result<()> {
    let (old, new) = (&Binaries::released(Release::LAST), Binaries::get());
    let cluster = released_cluster(Release::LAST).await?;
    let mut mesh = Mesh::start_on(cluster, [SidecarKind::Native; 2], "http", &SERVERS).await?;
    let sidecar = &mut mesh.servers.get_mut("old").context("the server")?.sidecar;
    sidecar.restart_as(&old.proxy()).await?;
    sidecar.ready().await?;
    let services = SERVERS.map(|name| (name, name));
    let listeners = mesh.add_services("http", &services).await?;
    mesh.add_service("both", "new").await?;
    let backends = SERVERS.map(|name| json!({"name": name, "port": 80}));
    let rules = json!([{"backendRefs": backends}]);
    mesh.apply(&route("both", &rules)).await?;

    for (stage, controllers) in [
        ("released", None),
        ("upgraded", Some(new)),
        ("rolled-back", Some(old)),
    ] {
        if let Some(binaries) = controllers {
            replace_all(&mut mesh.cluster, binaries).await?;
        }
        check_statistics(&mesh, &listeners).await.context(stage)?;
        check_limit(&mesh, &listeners, stage).await.context(stage)?;
    }
    Ok(())
}

/// Checks that `maille stat` counts every request that each application has received.
async fn check_statistics(mesh: &Mesh, listeners: &[SocketAddr]) -> anyhow::Result<()> {
    for (name, listen) in SERVERS.into_iter().zip(listeners) {
        mesh::await_ok(*listen).await?;
        let (pod, received) = (format!("pod/{name}"), mesh.application(name).requests());
        wait::until_slow(&format!("{pod} is counted"), TIMEOUT, async || {
            let arguments = ["-ojson", "stat", "-n", NAMESPACE, "-t", "15m", &pod];
            let output = mesh.cluster.cli(&arguments).await?;
            let stat: Value = serde_json::from_str(&output.stdout).context(output.stderr)?;
            let counted = &stat["rows"][0]["succeeded"];
            ensure!(counted == received, "{received} requests, but {stat:#}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Checks that the first server may use more than half of a limit, and the second only the rest.
async fn check_limit(mesh: &Mesh, listeners: &[SocketAddr], name: &str) -> anyhow::Result<()> {
    let spec = json!({
        "targetRef": {"kind": "HTTPRoute", "name": "both"}, "scope": "Mesh",
        "total": {"requests": 90, "unit": "Hour"},
    });
    mesh.apply(&object("RateLimitPolicy", name, &spec)).await?;
    let mut admitted = [0; 2];
    for (admitted, listen) in admitted.iter_mut().zip(listeners) {
        for _ in 0..60 {
            *admitted += u32::from(mesh::send_line(*listen, "GET /").await?.status == 200);
        }
    }
    let is_right = admitted[0] >= 54 && (81..=99).contains(&admitted.iter().sum::<u32>());
    ensure!(is_right, "admitted {admitted:?} of 60 and 60");
    mesh.delete("RateLimitPolicy", name).await
}
