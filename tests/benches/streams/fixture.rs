//! The setup shared by all sizes: three controllers, a service, and Envoys that start once.

use std::path::PathBuf;

use maille_tests::cluster::Cluster;
use maille_tests::identity;
use maille_tests::proc_stats;
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use serde_json::{Value, json};

/// The controller that all streams connect to.
pub(crate) const TARGET: usize = 0;

pub(crate) struct Fixture {
    pub(crate) cluster: Cluster,
    pub(crate) envoys: Vec<Sidecar>,
    /// The generators' certificate.
    pub(crate) identity: PathBuf,
    changes: usize,
}

impl Fixture {
    pub(crate) async fn prepare(envoys: usize) -> anyhow::Result<Fixture> {
        // Disable rebalancing, to measure pushes rather than the handshakes of moved streams.
        let disable_rebalancing = |config: &mut Value| config["moveStreamsAbove"] = json!(u32::MAX);
        let cluster = Cluster::bootstrap_with(3, disable_rebalancing).await?;
        let identity = cluster.path().join("generator.json");
        identity::obtain(&cluster, "bench", "client")
            .await?
            .save(&identity)?;
        let mut fixture = Fixture {
            cluster,
            envoys: Vec::new(),
            identity,
            changes: 0,
        };
        fixture.change().await?;
        fixture.cluster.apply(SERVICE).await?;
        for number in 0..envoys {
            let plan = SidecarSpec::client("bench", &format!("envoy-{number}"))
                .with_kind(SidecarKind::Envoy);
            fixture
                .envoys
                .push(Sidecar::start(&fixture.cluster, plan).await?);
        }
        Ok(fixture)
    }

    /// Changes the address of the service's workload, and returns the mesh index.
    pub(crate) async fn change(&mut self) -> anyhow::Result<u64> {
        self.changes += 1;
        self.cluster.apply(&backend(self.changes)).await
    }

    /// Returns the PID of the target controller.
    pub(crate) fn pid(&self) -> anyhow::Result<u32> {
        self.cluster.controllers[TARGET].pid()
    }

    /// Returns its resident memory in KiB.
    pub(crate) fn memory(&self) -> anyhow::Result<u64> {
        proc_stats::memory(self.pid()?)
    }
}

const SERVICE: &str = "
apiVersion: v1
kind: Service
metadata: {namespace: bench, name: app}
spec:
  selector: {app: app}
  ports: [{name: http, port: 80, targetPort: 8080, appProtocol: http}]
";

/// Builds a workload without a sidecar, with a different address for each change.
pub(crate) fn backend(change: usize) -> String {
    let (high, low) = (change / 250, change % 250 + 1);
    format!(
        "
apiVersion: maille.dev/v1alpha1
kind: Workload
metadata: {{namespace: bench, name: app, labels: {{app: app}}}}
spec: {{addresses: [\"127.9.{high}.{low}\"]}}
"
    )
}
