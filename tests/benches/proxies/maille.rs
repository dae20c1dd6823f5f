//! Maille's sidecar pair, as in `maille dev`: three controllers, explicit listeners, and identity,
//! authorization and metrics enabled.

use std::time::Instant;

use anyhow::Context;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::object_in;
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use serde_json::json;

use crate::comparison::policy::{RoutePolicy, retry_rule};
use crate::comparison::settings::Build;
use crate::comparison::table::median;
use crate::pair::{Addresses, ProxyPair};

/// Number of restarts for measuring a sidecar's startup time.
pub(crate) const STARTS: usize = 5;
const CLIENT_IDENTITY: &str = "spiffe://mesh.test/ns/bench/sa/client";

/// The running mesh.
pub(crate) struct Maille {
    pub(crate) pair: ProxyPair,
    /// Median startup time, with a certificate on disk and a reachable control plane.
    pub(crate) ready_millis: f64,
    pub(crate) cluster: Cluster,
    pub(crate) sidecars: Vec<Sidecar>,
}

/// Starts the build under test in front of `backend`, with the additional `policies`.
pub(crate) async fn start(backend: Addresses, policies: &str) -> anyhow::Result<Maille> {
    start_build(&Build::current(), &[backend], policies).await
}

/// Starts a client's sidecar, and a server's in front of each backend.
pub(crate) async fn start_build(
    build: &Build,
    backends: &[Addresses],
    policies: &str,
) -> anyhow::Result<Maille> {
    let cluster = build.start_cluster().await?;
    let entry = Addresses::free();
    cluster.apply(&objects(entry)).await?;
    if !policies.is_empty() {
        cluster.apply(policies).await?;
    }
    let mut sidecars = Vec::new();
    for (index, backend) in backends.iter().enumerate() {
        let workload = format!("server-{index}");
        let mut plan = SidecarSpec::client("bench", &workload).label("app", "server");
        for ((name, address), port) in backend.named().into_iter().zip([80, 90, 100]) {
            plan.ports.push((name.into(), port, name.into(), address));
        }
        sidecars.push(start_sidecar(build, &cluster, plan).await?);
    }
    let mut client = start_sidecar(build, &cluster, SidecarSpec::client("bench", "client")).await?;

    let mut times = Vec::new();
    for _ in 0..STARTS {
        client
            .process
            .take()
            .context("the client's sidecar is not running")?
            .kill()
            .await?;
        let started = Instant::now();
        client.restart_as(&build.proxy).await?;
        client.ready().await?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
    }
    sidecars.insert(0, client);

    let mut pair = ProxyPair::new(build.name, entry);
    for sidecar in &sidecars {
        pair.track(sidecar.pid()?);
    }
    Ok(Maille {
        pair,
        ready_millis: median(times),
        cluster,
        sidecars,
    })
}

async fn start_sidecar(
    build: &Build,
    cluster: &Cluster,
    plan: SidecarSpec,
) -> anyhow::Result<Sidecar> {
    let mut sidecar = Sidecar::prepare(cluster, plan, Sidecar::use_default_health_interval).await?;
    sidecar.restart_as(&build.proxy).await?;
    sidecar.ready().await?;
    Ok(sidecar)
}

/// Returns the objects of the `policy` case. Its `AuthorizationPolicy` replaces the default one.
pub(crate) fn policy_objects(policy: &RoutePolicy) -> String {
    let parent = json!({"kind": "Service", "name": "server", "port": 80});
    let route = json!({"parentRefs": [parent], "rules": [retry_rule("server")]});
    let mut objects = vec![object_in("bench", "HTTPRoute", "server", &route)];
    let source = json!({"identities": [CLIENT_IDENTITY]});
    for (kind, spec) in policy.specs(&json!({"name": "server"}), source) {
        objects.push(object_in("bench", kind, "server", &spec));
    }
    objects.join("\n---\n")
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
    - from: [{{identities: [\"{CLIENT_IDENTITY}\"]}}]
"
    )
}
