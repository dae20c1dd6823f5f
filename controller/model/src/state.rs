//! The replicated state: the mesh, and the data that does not advance the mesh index.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::response::cache::ResponseCache;
use super::security::acme::AcmeAccount;
use super::{
    ApplyResult, FIRST_LEVEL, HostKey, HostRecord, IssuanceRecord, Issuer, K8sSource, Mesh, Name,
    ObjectKey, PodCheckpoint, SealedSecret, TokenRecord, change_log::ChangeLog,
    security::issuance::IssuanceLog, services::vip::VipPool,
};

/// The state after one log entry. Cheap to clone.
#[derive(Clone, Debug, PartialEq)]
pub struct State {
    pub(super) log_index: u64,
    pub(super) time_millis: u64,
    pub(super) cluster_id: Arc<str>,
    pub(super) founding_id: Arc<str>,
    pub(super) mesh: Mesh,
    pub(super) vip_pool: VipPool,
    pub(super) tokens: OrdMap<String, Arc<TokenRecord>>,
    /// Derived from `tokens`, in order of removal.
    pub(super) tokens_by_expiry: OrdSet<(i64, String)>,
    pub(super) hosts: OrdMap<HostKey, Arc<HostRecord>>,
    /// Derived from the mesh's deny list, in order of expiry.
    pub(super) revocations_by_expiry: OrdSet<(i64, String)>,
    pub(super) trust_revision: u64,
    pub(super) retired_roots: Arc<[super::Root]>,
    pub(super) sealed: OrdMap<String, Arc<SealedSecret>>,
    pub(super) root_request: Option<Arc<super::RootRequest>>,
    pub(super) acme_accounts: OrdMap<Name, Arc<AcmeAccount>>,
    pub(super) issuers: OrdMap<String, Arc<Issuer>>,
    pub(super) issuance: IssuanceLog,
    pub(super) members: OrdMap<u64, Arc<Member>>,
    pub(super) last_backup: u64,
    pub(super) rotations: super::Rotations,
    /// The latest term in which Kubernetes was synced.
    pub(super) observed_term: u64,
    pub(super) pod_checkpoint: Option<PodCheckpoint>,
    /// The Kubernetes source of each synced object.
    pub(super) observed: OrdMap<ObjectKey, K8sSource>,
    pub(super) responses: ResponseCache,
    pub(super) changes: ChangeLog,
}

/// A controller of the cluster, as self-reported.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Member {
    /// The Raft node id. Never reused.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Unique among members.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The id of its data directory. A node with another directory is a different member.
    #[prost(string, tag = "3")]
    pub directory: String,
    /// `host:port`.
    #[prost(string, tag = "4")]
    pub peer_address: String,
    /// `host:port`.
    #[prost(string, tag = "5")]
    pub xds_address: String,
    /// `host:port`.
    #[prost(string, tag = "6")]
    pub admin_address: String,
    /// The binary's version.
    #[prost(string, tag = "7")]
    pub version: String,
    /// The lowest feature level that it serves.
    #[prost(uint32, tag = "8")]
    pub min_level: u32,
    /// The highest feature level that it implements.
    #[prost(uint32, tag = "9")]
    pub max_level: u32,
}

impl Default for State {
    fn default() -> Self {
        Self {
            log_index: 0,
            time_millis: 0,
            cluster_id: "".into(),
            founding_id: "".into(),
            mesh: Mesh {
                level: FIRST_LEVEL,
                ..Mesh::default()
            },
            vip_pool: VipPool::default(),
            tokens: OrdMap::new(),
            tokens_by_expiry: OrdSet::new(),
            hosts: OrdMap::new(),
            revocations_by_expiry: OrdSet::new(),
            trust_revision: 0,
            retired_roots: Arc::default(),
            sealed: OrdMap::new(),
            root_request: None,
            acme_accounts: OrdMap::new(),
            issuers: OrdMap::new(),
            issuance: IssuanceLog::default(),
            members: OrdMap::new(),
            last_backup: 0,
            rotations: super::Rotations::default(),
            observed_term: 0,
            pod_checkpoint: None,
            observed: OrdMap::new(),
            responses: ResponseCache::default(),
            changes: ChangeLog::default(),
        }
    }
}

impl State {
    /// Returns the recent changes to the mesh.
    pub const fn changes(&self) -> &ChangeLog {
        &self.changes
    }

    /// Returns the index of the last applied log entry.
    pub const fn log_index(&self) -> u64 {
        self.log_index
    }

    /// Returns the highest timestamp of any entry, in Unix milliseconds.
    pub const fn time_millis(&self) -> u64 {
        self.time_millis
    }

    /// Returns that time in Unix seconds.
    pub fn time_seconds(&self) -> i64 {
        i64::try_from(self.time_millis / 1000).unwrap_or(i64::MAX)
    }

    /// Returns the cluster id, which is empty until the cluster is initialized.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// Returns the ID that tells this mesh's certificates from those of another with the same root.
    /// Unlike the cluster id, it survives a restore and never outlives the state. Empty if the mesh
    /// was founded below feature level 5.
    pub fn founding_id(&self) -> &str {
        &self.founding_id
    }

    /// Returns the roots that routine rotations have removed, newest first. In each, `since` is the
    /// time of removal, and `cross_signed` is its certificate for its successor.
    pub fn retired_roots(&self) -> &[super::Root] {
        &self.retired_roots
    }

    /// Returns the mesh configuration.
    pub const fn mesh(&self) -> &Mesh {
        &self.mesh
    }

    /// Returns the join tokens by id.
    pub const fn tokens(&self) -> &OrdMap<String, Arc<TokenRecord>> {
        &self.tokens
    }

    /// Returns a counter of the changes to the roots and sealed secrets, starting at 0.
    pub const fn trust_revision(&self) -> u64 {
        self.trust_revision
    }

    /// Returns the sealed secrets by name.
    pub const fn sealed(&self) -> &OrdMap<String, Arc<SealedSecret>> {
        &self.sealed
    }

    /// Returns the issuing certificates by serial number.
    pub const fn issuers(&self) -> &OrdMap<String, Arc<Issuer>> {
        &self.issuers
    }

    /// Returns the issuance log.
    pub const fn issuance(&self) -> &IssuanceLog {
        &self.issuance
    }

    /// Returns the certificates that are neither expired nor revoked at `now`, in Unix seconds.
    pub fn valid_certificates(&self, now: i64) -> impl Iterator<Item = &IssuanceRecord> {
        let records = self.issuance.records_from(0).map(|record| &**record);
        records.filter(move |record| {
            let revoked = self.mesh.revocation(&record.leaf_sha256, &record.spiffe_id);
            record.not_after >= now && revoked.is_none()
        })
    }

    /// Returns the members by node id.
    pub const fn members(&self) -> &OrdMap<u64, Arc<Member>> {
        &self.members
    }

    /// Returns the time of the last backup in Unix seconds, or 0.
    pub const fn last_backup(&self) -> u64 {
        self.last_backup
    }

    /// Returns the rotations since the last backup.
    pub const fn rotations(&self) -> super::Rotations {
        self.rotations
    }

    /// Returns each controller's advertised xDS address.
    pub fn xds_addresses(&self) -> Vec<String> {
        let members = self.members.values();
        members.map(|member| member.xds_address.clone()).collect()
    }

    /// Returns the latest term in which Kubernetes was synced, or 0.
    #[cfg(test)]
    pub(crate) const fn observed_term(&self) -> u64 {
        self.observed_term
    }

    /// Returns where the next leader continues the watch of pods, or `None` if it must list first.
    pub const fn pod_checkpoint(&self) -> Option<PodCheckpoint> {
        self.pod_checkpoint
    }

    /// Returns the Kubernetes source of each synced object.
    pub const fn observed(&self) -> &OrdMap<ObjectKey, K8sSource> {
        &self.observed
    }

    /// Returns the cached result of an applied write, so that a retry need not be proposed.
    pub fn cached_result(&self, client: &str, sequence: u64) -> Option<ApplyResult> {
        let session = self.responses.get(client)?;
        (session.sequence == sequence).then(|| session.response())
    }

    /// Returns the cached responses.
    pub const fn responses(&self) -> &ResponseCache {
        &self.responses
    }

    /// Returns the initial state of a new cluster that is restored from this one.
    ///
    /// It has a new cluster id and a higher incarnation, and no members, client sessions, issuing
    /// certificates or rollout. Instances remain, and their leases restart. The clock is reset,
    /// because the old cluster's may have been wrong. The new log must continue from this state's
    /// log index, or an object could change twice at one index.
    #[must_use]
    pub fn restored(&self, cluster_id: &str, incarnation: u64) -> Self {
        let mut state = self.clone();
        state.cluster_id = cluster_id.into();
        state.mesh.incarnation = incarnation.max(self.mesh.incarnation + 1);
        state.time_millis = 0;
        state.mesh.rollout = None;
        state.mesh.expire_faults(0);
        state.members.clear();
        state.responses = ResponseCache::default();
        state.issuers.clear();
        // Raft terms restart in the new cluster.
        state.observed_term = 0;
        // The new cluster may run on another Kubernetes, whose versions are unrelated.
        state.pod_checkpoint = None;
        state.issuance.restored_after = self.issuance.count;
        // Only a restore changes the cluster id. Its backup was recorded after it was taken.
        if cluster_id != self.cluster_id() {
            state.last_backup = self.time_millis / 1000;
            state.rotations = super::Rotations::default();
        }
        state
    }

    /// Returns the SHA-256 of the mesh's canonical encoding. Equal on all controllers at the same
    /// mesh index.
    pub fn mesh_hash(&self) -> [u8; 32] {
        super::snapshot::mesh_hash(&self.mesh)
    }

    /// Returns the SHA-256 of the whole state. Equal on all controllers after the same entry.
    /// Excludes cached responses, because two versions may word a rejection differently.
    pub fn digest(&self) -> [u8; 32] {
        super::snapshot::digest(self)
    }
}
