//! Starts the sidecar's parts, leaves first, and waits for the end.

use super::common::Common;
use super::data_path::DataPath;
use super::shutdown::Signals;
use super::workload::Member;
use crate::config::Hosted;
use crate::drain::Drain;
use crate::net::Kept;
use crate::registration::Registration;
use crate::snapshot::Directory;
use crate::supervise::{Pending, Readiness};
use crate::telemetry::LogLevel;
use anyhow::Context;
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use xds_api::maille::v1::Mesh;

/// The time allowed for a committed registration to reach the callers' proxies. The push takes
/// some 20 ms at the 99th percentile; the rest is margin for a busy host.
const PROPAGATION_DELAY: Duration = Duration::from_millis(500);

/// From the first part to the last, and back.
pub(super) async fn serve(hosted: Hosted, kept: Kept, log: LogLevel) -> anyhow::Result<()> {
    let signals = Signals::new().context("cannot install signal handlers")?;
    let readiness = Readiness::default();
    let configuration = hosted.resolved();
    let waits = Waits::of(&hosted, &readiness);
    let (common, several) = match hosted {
        Hosted::One(config) => (Common::start_one(*config, None, log, readiness)?, false),
        Hosted::Several(_, configs) => (
            Common::start_several(configs, configuration, log, readiness)?,
            true,
        ),
    };

    // Pending before `/ready` can succeed, because `await` queries the two in that order.
    let registration = common.registration.wait_for("the workload's registration");
    let drain = Drain::default();
    let mut listeners = Vec::new();
    for (member, waits) in common.members.iter().zip(waits) {
        listeners.push(waits.listeners);
        let told = ready_when_told(member.clone(), waits.certificate, waits.configuration);
        member.tasks.spawn(told);
        member.report_loads();
    }
    let kept = Arc::new(kept);
    DataPath::new(&common, several, kept.clone())?.start(&drain, listeners)?;
    common.start_dns(&kept).await?;
    // Closes what the sidecar before has left and this one has no use for.
    drop(kept);
    let parts = common.register(Mesh::Native, drain);
    if parts.registrations.is_empty() {
        // A pod does not register: Kubernetes publishes its endpoints.
        drop(registration);
    } else {
        let propagated = release_when_propagated(&parts.registrations, registration);
        parts.tasks.spawn(propagated);
    }
    parts.run(signals).await
}

/// Drops `pending` once every workload is registered as healthy, and callers can have learnt it.
fn release_when_propagated(
    registrations: &[Registration],
    pending: Pending,
) -> impl Future<Output = ()> + use<> {
    let registered = join_all(registrations.iter().map(Registration::registered_healthy));
    async move {
        registered.await;
        tokio::time::sleep(PROPAGATION_DELAY).await;
        drop(pending);
    }
}

/// What the process waits for, for one workload, before it is ready.
struct Waits {
    certificate: Pending,
    configuration: Pending,
    listeners: Pending,
}

impl Waits {
    /// For each workload; each by its name where there are several.
    fn of(hosted: &Hosted, readiness: &Readiness) -> Vec<Self> {
        let name = |config: &crate::config::Config| match hosted {
            Hosted::One(_) => String::new(),
            Hosted::Several(..) => format!(" of {}", config.workload.node()),
        };
        let waits = |of: String| Self {
            certificate: readiness.wait_for(format!("a certificate{of}")),
            configuration: readiness.wait_for(format!("the control plane's configuration{of}")),
            listeners: readiness.wait_for(format!("listeners{of}")),
        };
        hosted.workloads().iter().map(name).map(waits).collect()
    }
}

/// Drops what readiness waits for as it comes. What has come once stays: a control plane that goes away stops nothing.
async fn ready_when_told(member: Member, certificate: Pending, configuration: Pending) {
    member.clone().certified(certificate).await;
    let mut snapshots = member.xds.snapshots().clone();
    let told = snapshots
        .wait_for(|snapshot| snapshot.inbound.is_some())
        .await;
    // An error means that the client is gone, and with it the process.
    if told.is_ok() {
        drop(configuration);
    }
}
