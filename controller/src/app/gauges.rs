//! Gauges read at scrape time: Raft progress, mesh size, issuance, and conditions to alert on.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::identity::{Authority, CaState};
use crate::model::{Kind, Mesh, RootPhase};
use crate::pki;
use crate::raft::Raft;
use crate::xds::XdsServer;

#[derive(Debug)]
pub(super) struct StateGauges(pub(super) Raft);

impl Collector for StateGauges {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), std::fmt::Error> {
        let status = self.0.status();
        let state = self.0.state().borrow().clone();
        let leadership = self.0.leadership().borrow().clone();
        let mesh = state.mesh();
        let objects: usize = Kind::ALL.iter().map(|kind| mesh.count(*kind)).sum();
        let gauges = [
            ("raft_term", "Current Raft term", status.term),
            (
                "raft_leads",
                "1 if this controller is the leader, otherwise 0",
                u64::from(leadership.is_leader),
            ),
            (
                "raft_has_leader",
                "1 if this controller knows the current leader, otherwise 0",
                u64::from(leadership.leader.is_some()),
            ),
            (
                "raft_silence_seconds",
                "Seconds since the last contact with the leader or, on the leader, with a quorum",
                self.0.staleness().as_secs(),
            ),
            (
                "raft_differs",
                "1 if this controller's state has diverged from the leader's, otherwise 0",
                u64::from(self.0.has_diverged()),
            ),
            (
                "raft_last_log",
                "Index of the last entry in this controller's Raft log",
                status.last_log,
            ),
            (
                "raft_committed",
                "Index of the last committed Raft log entry",
                status.committed,
            ),
            (
                "raft_applied",
                "Index of the last Raft log entry that this controller applied",
                status.applied,
            ),
            (
                "raft_snapshot",
                "Index of the last Raft log entry in the newest snapshot",
                status.snapshot,
            ),
            (
                "raft_purged",
                "Index of the last entry purged from the Raft log",
                status.purged,
            ),
            (
                "disk_bytes",
                "Bytes on disk used by the Raft log, the database and the newest snapshot",
                status.disk_bytes,
            ),
            (
                "members",
                "Number of controllers in the Raft cluster",
                state.members().len() as u64,
            ),
            (
                "mesh_index",
                "Current mesh index (the version of the mesh configuration)",
                mesh.index(),
            ),
            (
                "mesh_incarnation",
                "Incarnation of the mesh, which changes on restore and recovery",
                mesh.incarnation(),
            ),
            (
                "mesh_level",
                "Feature level of the mesh",
                u64::from(mesh.level()),
            ),
            (
                "mesh_objects",
                "Number of configuration objects of all kinds",
                objects as u64,
            ),
            (
                "mesh_instances",
                "Number of registered workload instances",
                mesh.instances().len() as u64,
            ),
            (
                "join_tokens",
                "Number of join tokens, used and unused",
                state.tokens().len() as u64,
            ),
        ];
        encode(&mut encoder, &gauges)?;
        if let Some(space) = self.0.disk_space() {
            let disk = [
                (
                    "disk_free_bytes",
                    "Free bytes on the file system of the data directory",
                    space.free,
                ),
                (
                    "disk_reserved_bytes",
                    "Free bytes below which a leader rejects writes",
                    space.reserve,
                ),
            ];
            encode(&mut encoder, &disk)?;
        }
        let issued = ConstCounter::new(state.issuance().count());
        let metric = encoder.encode_descriptor(
            "certificates_issued",
            "Certificates recorded in the issuance log",
            None,
            MetricType::Counter,
        )?;
        issued.encode(metric)
    }
}

/// Gauges to alert on: lagging or rejecting clients, a sealed CA key, and certificate expiry.
#[derive(Debug)]
pub(super) struct AlertGauges {
    pub(super) authority: Authority,
    pub(super) xds: XdsServer,
}

impl Collector for AlertGauges {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), std::fmt::Error> {
        let state = self.authority.consensus().state().borrow().clone();
        let is_sealed = matches!(*self.authority.state().borrow(), CaState::Sealed(_));
        let streams = self.xds.unhealthy();
        let gauges = [
            (
                "authority_sealed",
                "1 if this controller cannot decrypt the CA key, otherwise 0",
                u64::from(is_sealed),
            ),
            (
                "xds_behind_streams",
                "xDS streams on this controller whose client has not acknowledged an update for more than 30 s",
                streams.lagging,
            ),
            (
                "xds_refusing_streams",
                "xDS streams on this controller whose client rejects (NACKs) its configuration",
                streams.rejecting,
            ),
            (
                "xds_older_streams",
                "xDS streams on this controller whose client supports a lower feature level than the mesh's",
                streams.outdated,
            ),
        ];
        encode(&mut encoder, &gauges)?;
        let expiries = [
            (
                "root_end_seconds",
                "Expiry of the active root CA certificate, in Unix seconds",
                root_expiry(state.mesh()),
            ),
            (
                "issuer_end_seconds",
                "Expiry of this controller's issuing certificate, in Unix seconds",
                self.authority.issuer_expiry(),
            ),
        ];
        let known = expiries.into_iter().filter_map(|(name, help, expiry)| {
            let expiry = u64::try_from(expiry?).ok()?;
            Some((name, help, expiry))
        });
        encode(&mut encoder, &known.collect::<Vec<_>>())
    }
}

fn root_expiry(mesh: &Mesh) -> Option<i64> {
    let mut roots = mesh.roots().iter();
    let active = roots.find(|root| root.phase() == RootPhase::Active)?;
    let info = pki::parse(&active.certificate).ok()?;
    Some(info.validity.not_after)
}

/// Encodes gauges given as name, help and value.
fn encode(
    encoder: &mut DescriptorEncoder,
    gauges: &[(&str, &str, u64)],
) -> Result<(), std::fmt::Error> {
    for (name, help, value) in gauges {
        let gauge = ConstGauge::new(i64::try_from(*value).unwrap_or(i64::MAX));
        let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        gauge.encode(metric)?;
    }
    Ok(())
}
