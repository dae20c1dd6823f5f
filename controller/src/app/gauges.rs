//! Gauges read at scrape time: Raft progress, mesh size, issuance, and conditions to alert on.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use controller_core::identity::{Authority, CaState, now};
use controller_core::security::pki;
use controller_model::gateway::resolve;
use controller_model::{Kind, Mesh, State};
use controller_raft::{ArchiveUsage, Raft};
use controller_xds::XdsServer;

#[derive(Debug)]
pub(super) struct StateGauges(pub(super) Raft);

impl Collector for StateGauges {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let out = &mut encoder;
        let status = self.0.status();
        let state = self.0.state().borrow().clone();
        let leadership = self.0.leadership().borrow().clone();
        let (has_leader, silence) = (leadership.leader.is_some(), self.0.staleness());
        let mesh = state.mesh();
        let objects: usize = Kind::ALL.iter().map(|kind| mesh.count(*kind)).sum();
        let help = "Current Raft term";
        gauge(out, "raft_term", help, status.term)?;
        let help = "1 if this controller is the leader, otherwise 0";
        gauge(out, "raft_leads", help, leadership.is_leader.into())?;
        let help = "1 if this controller knows the current leader, otherwise 0";
        gauge(out, "raft_has_leader", help, has_leader.into())?;
        let help =
            "Seconds since the last contact with the leader or, on the leader, with a quorum";
        gauge(out, "raft_silence_seconds", help, silence.as_secs())?;
        let help = "1 if this controller's state has diverged from the leader's, otherwise 0";
        gauge(out, "raft_differs", help, self.0.has_diverged().into())?;
        let help = "Index of the last entry in this controller's Raft log";
        gauge(out, "raft_last_log", help, status.last_log)?;
        let help = "Index of the last committed Raft log entry";
        gauge(out, "raft_committed", help, status.committed)?;
        let help = "Index of the last Raft log entry that this controller applied";
        gauge(out, "raft_applied", help, status.applied)?;
        let help = "Index of the last Raft log entry in the newest snapshot";
        gauge(out, "raft_snapshot", help, status.snapshot)?;
        let help = "Index of the last entry purged from the Raft log";
        gauge(out, "raft_purged", help, status.purged)?;
        let help = "Bytes on disk used by the Raft log, the database and the newest snapshot";
        gauge(out, "disk_bytes", help, status.disk_bytes)?;
        let help = "Number of controllers in the Raft cluster";
        gauge(out, "members", help, state.members().len() as u64)?;
        let help = "Current mesh index (the version of the mesh configuration)";
        gauge(out, "mesh_index", help, mesh.index())?;
        let help = "Incarnation of the mesh, which changes on restore and recovery";
        gauge(out, "mesh_incarnation", help, mesh.incarnation())?;
        let help = "Feature level of the mesh";
        gauge(out, "mesh_level", help, mesh.level().into())?;
        let help = "Number of configuration objects of all kinds";
        gauge(out, "mesh_objects", help, objects as u64)?;
        let help = "Number of registered workload instances";
        gauge(out, "mesh_instances", help, mesh.instances().len() as u64)?;
        let help = "Number of join tokens, used and unused";
        gauge(out, "join_tokens", help, state.tokens().len() as u64)?;
        if let Some(space) = self.0.disk_space() {
            let help = "Free bytes on the file system of the data directory";
            gauge(out, "disk_free_bytes", help, space.free)?;
            let help = "Free bytes below which a leader rejects writes";
            gauge(out, "disk_reserved_bytes", help, space.reserve)?;
        }
        let help = "Certificates recorded in the issuance log";
        counter(out, "certificates_issued", help, state.issuance().count())?;
        encode_issuance_log(out, &state, self.0.archive_usage())?;
        encode_response_cache(out, &state)
    }
}

fn encode_issuance_log(
    out: &mut DescriptorEncoder,
    state: &State,
    archive: ArchiveUsage,
) -> fmt::Result {
    let log = state.issuance();
    let help = "Issuance records in memory, from the first unexpired one";
    gauge(out, "issuance_live_records", help, log.live_count() as u64)?;
    let help = "Memory of those issuance records";
    gauge(out, "issuance_live_bytes", help, log.live_bytes() as u64)?;
    let help = "Issuance records on this controller's disk";
    gauge(out, "issuance_archive_records", help, archive.records)?;
    let help = "Bytes on disk used by the issuance records";
    gauge(out, "issuance_archive_bytes", help, archive.bytes)?;
    if let Some(limit) = archive.limit_bytes {
        let help = "Size on disk from which records of expired certificates are removed early";
        gauge(out, "issuance_archive_limit_bytes", help, limit)?;
    }
    let help = "Issuance records that were removed early for lack of disk space";
    counter(
        out,
        "issuance_records_pruned_early",
        help,
        archive.pruned_early,
    )
}

fn encode_response_cache(out: &mut DescriptorEncoder, state: &State) -> fmt::Result {
    let cache = state.responses();
    let help = "Clients whose last response is cached for a retry";
    gauge(
        out,
        "response_cache_clients",
        help,
        cache.client_count() as u64,
    )?;
    let help = "Memory of the cached responses";
    gauge(out, "response_cache_bytes", help, cache.bytes() as u64)?;
    let help = "Cached responses that lost their list of objects or errors because of a limit";
    counter(out, "response_cache_trimmed", help, cache.trimmed())
}

/// The time of the last backup, and the limit on its age.
#[derive(Debug)]
pub(super) struct BackupGauges {
    pub(super) raft: Raft,
    pub(super) max_age_seconds: u64,
}

impl Collector for BackupGauges {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let out = &mut encoder;
        let last_at = self.raft.state().borrow().last_backup();
        let help = "Time of the last complete backup, in Unix seconds, or 0";
        gauge(out, "backup_timestamp_seconds", help, last_at)?;
        let help = "Age at which the last backup is overdue";
        gauge(out, "backup_max_age_seconds", help, self.max_age_seconds)
    }
}

/// Gauges to alert on: lagging or rejecting clients, a sealed CA key, and certificate expiry.
#[derive(Debug)]
pub(super) struct AlertGauges {
    pub(super) authority: Authority,
    pub(super) xds: XdsServer,
}

impl Collector for AlertGauges {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let out = &mut encoder;
        let state = self.authority.consensus().state().borrow().clone();
        let is_sealed = matches!(*self.authority.state().borrow(), CaState::Sealed(_));
        let streams = self.xds.unhealthy();
        let help = "1 if this controller cannot decrypt the CA key, otherwise 0";
        gauge(out, "authority_sealed", help, is_sealed.into())?;
        let help = "xDS streams on this controller whose client has not acknowledged an update for more than 30 s";
        gauge(out, "xds_behind_streams", help, streams.lagging)?;
        let help = "xDS streams on this controller whose client rejects (NACKs) its configuration";
        gauge(out, "xds_refusing_streams", help, streams.rejecting)?;
        let help = "xDS streams on this controller whose client supports a lower feature level than the mesh's";
        gauge(out, "xds_older_streams", help, streams.outdated)?;
        let help = "Proxies with an unrevoked certificate that this controller keeps refusing";
        gauge(
            out,
            "refused_proxies",
            help,
            self.authority.refusals().list(&state).len() as u64,
        )?;
        if let Some(Ok(expiry)) = root_expiry(state.mesh()).map(u64::try_from) {
            let help = "Expiry of the active root CA certificate, in Unix seconds";
            gauge(out, "root_end_seconds", help, expiry)?;
        }
        if let Some(Ok(expiry)) = self.authority.issuer_expiry().map(u64::try_from) {
            let help = "Expiry of this controller's issuing certificate, in Unix seconds";
            gauge(out, "issuer_end_seconds", help, expiry)?;
        }
        if let Some(external) = self.authority.external_status(&state) {
            let help = "1 if the root CA's renewal by an external CA has failed, would fail on this controller, or waits for an import, otherwise 0";
            let is_failing = !external.failure.is_empty() || !external.access_failure.is_empty();
            gauge(out, "root_renewal_failing", help, is_failing.into())?;
            if !external.signer.is_empty() {
                let help = "When the external CA is asked to renew the root CA, in Unix seconds";
                let time = external.renew_at.try_into().unwrap_or(0);
                gauge(out, "root_renewal_seconds", help, time)?;
            }
        }
        encode_listeners(out, state.mesh())
    }
}

fn encode_listeners(out: &mut DescriptorEncoder, mesh: &Mesh) -> fmt::Result {
    let gateways = mesh
        .gateways()
        .keys()
        .filter_map(|name| resolve(mesh, name));
    let (mut unserved, mut expiring) = (0, 0);
    for listener in gateways.flat_map(|gateway| gateway.listeners) {
        unserved += u64::from(!listener.is_served);
        expiring += u64::from(listener.certificate_problem(now()).is_some());
    }
    let help = "Gateway listeners that are not served, for example for lack of a certificate";
    gauge(out, "gateway_unserved_listeners", help, unserved)?;
    let help = "Gateway listeners with a certificate that is invalid now or expires soon";
    gauge(out, "gateway_expiring_listeners", help, expiring)
}

fn root_expiry(mesh: &Mesh) -> Option<i64> {
    let info = pki::parse(&mesh.active_root()?.certificate).ok()?;
    Some(info.validity.not_after)
}

fn gauge(out: &mut DescriptorEncoder, name: &str, help: &str, value: u64) -> fmt::Result {
    let metric = out.encode_descriptor(name, help, None, MetricType::Gauge)?;
    ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)).encode(metric)
}

fn counter(out: &mut DescriptorEncoder, name: &str, help: &str, value: u64) -> fmt::Result {
    let metric = out.encode_descriptor(name, help, None, MetricType::Counter)?;
    ConstCounter::new(value).encode(metric)
}
