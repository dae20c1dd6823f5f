//! Maille's sidecar pair, as in `maille dev`: three controllers, explicit listeners, and identity,
//! authorization and metrics enabled.

use std::path::Path;
use std::time::Instant;

use anyhow::Context;
use maille_tests::binaries::Binaries;
use maille_tests::cluster::Cluster;
use maille_tests::process::Process;
use maille_tests::sidecar::{Sidecar, SidecarSpec};

use crate::pair::{Addresses, ProxyPair};

/// Number of restarts for measuring a sidecar's startup time.
pub(crate) const STARTS: usize = 5;

/// The running mesh.
pub(crate) struct Maille {
    pub(crate) pair: ProxyPair,
    /// Median startup time, with a certificate on disk and a reachable control plane.
    pub(crate) ready_millis: f64,
    pub(crate) cluster: Cluster,
    pub(crate) sidecars: [Sidecar; 2],
}

/// Starts the mesh in front of `backend`. It has the additional
/// `policies`, and its sidecars run `binary` if that is given.
pub(crate) async fn start(
    backend: Addresses,
    policies: &str,
    binary: Option<&Path>,
) -> anyhow::Result<Maille> {
    let binary = binary.map_or_else(|| Binaries::get().proxy(), Path::to_owned);
    let cluster = Cluster::bootstrap(3).await?;
    let mut plan = SidecarSpec::client("bench", "server");
    for ((name, address), port) in backend.named().into_iter().zip([80, 90, 100]) {
        plan.ports.push((name.into(), port, name.into(), address));
    }
    let entry = Addresses::free();
    cluster.apply(&objects(entry)).await?;
    if !policies.is_empty() {
        cluster.apply(policies).await?;
    }
    let mut server = Sidecar::start(&cluster, plan).await?;
    server.restart_as(&binary).await?;
    server.ready().await?;
    let mut client = Sidecar::start(&cluster, SidecarSpec::client("bench", "client")).await?;

    let mut times = Vec::new();
    for _ in 0..STARTS {
        client
            .process
            .take()
            .context("the client's sidecar is not running")?
            .kill()
            .await?;
        let started = Instant::now();
        client.restart_as(&binary).await?;
        client.ready().await?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
    }
    times.sort_by(f64::total_cmp);

    let mut pair = ProxyPair::new("maille", entry);
    for sidecar in [&client, &server] {
        let pid = sidecar.process.as_ref().and_then(Process::pid);
        pair.track(pid.context("a sidecar has exited")?);
    }
    Ok(Maille {
        pair,
        ready_millis: times[STARTS / 2],
        cluster,
        sidecars: [client, server],
    })
}

fn objects(Addresses { http1, grpc, tcp }: Addresses) -> String {
    format!(
        "
apiVersion: v1
kind: Service
metadata: {{namespace: bench, name: server}}
spec:
  selector: {{app: server}}
  ports:
    - {{name: http1, port: 80, appProtocol: http}}
    - {{name: grpc, port: 90, appProtocol: grpc}}
    - {{name: tcp, port: 100, appProtocol: tcp}}
---
apiVersion: maille.dev/v1alpha1
kind: Workload
metadata: {{namespace: bench, name: client}}
spec:
  upstreams:
    - {{listen: \"{http1}\", service: {{namespace: bench, name: server, port: 80}}}}
    - {{listen: \"{grpc}\", service: {{namespace: bench, name: server, port: 90}}}}
    - {{listen: \"{tcp}\", service: {{namespace: bench, name: server, port: 100}}}}
---
apiVersion: maille.dev/v1alpha1
kind: AuthorizationPolicy
metadata: {{namespace: bench, name: server}}
spec:
  selector: {{matchLabels: {{app: server}}}}
  action: Allow
  rules:
    - from: [{{identities: [\"spiffe://mesh.test/ns/bench/sa/client\"]}}]
"
    )
}
