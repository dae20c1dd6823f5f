//! Raft configuration.

use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

use super::RaftError;
use controller_model::Mesh;
use controller_store::StoreError;
use controller_store::log::{LogEngine, LogOptions, OnFailure, SEGMENT_BYTES, SegmentLog};

/// How far beyond the snapshot interval a follower may lag and still be sent entries. Without this
/// margin, a snapshot would not bring it within the threshold.
const LAG_BEYOND_SNAPSHOT: u64 = 1000;
/// The maximum number of entries per message to a follower.
const MAX_MESSAGE_ENTRIES: u64 = 1000;
/// Timeout for sending and installing a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay between attempts to reach a peer: much shorter than an election.
const BACKOFF: &str = "100ms";

/// A factory for the log engine. Tests substitute a faulty one to show that they can fail.
#[derive(Clone)]
pub struct OpenLog(pub Arc<OpenLogFn>);

/// Opens a log with the given options.
pub(crate) type OpenLogFn =
    dyn Fn(LogOptions) -> Result<Arc<dyn LogEngine>, StoreError> + Send + Sync;

impl OpenLog {
    /// Returns the factory for the segment log.
    pub fn segments() -> Self {
        Self(Arc::new(|options| {
            SegmentLog::create(&options)?;
            Ok(Arc::new(SegmentLog::open(options)?))
        }))
    }
}

impl std::fmt::Debug for OpenLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("OpenLog")
    }
}

/// Raft timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    pub heartbeat: Duration,
    pub election_min: Duration,
    /// The maximum election timeout, which is also the leader lease.
    pub election_max: Duration,
    /// The factor by which these and the timeouts that depend on them exceed their defaults.
    multiplier: u32,
}

impl Timing {
    /// Returns these timeouts for controllers that are slower by `multiplier`.
    pub fn multiplied(self, multiplier: u32) -> Self {
        Self {
            heartbeat: self.heartbeat * multiplier,
            election_min: self.election_min * multiplier,
            election_max: self.election_max * multiplier,
            multiplier: self.multiplier * multiplier,
        }
    }

    /// Scales a timeout that was chosen for the default timing.
    pub(crate) fn scale(&self, timeout: Duration) -> Duration {
        timeout * self.multiplier
    }
}

impl Default for Timing {
    /// Measured with these values: failover in 0.7 to 0.8 s, and no election under a slow disk.
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(250),
            election_max: Duration::from_millis(450),
            multiplier: 1,
        }
    }
}

/// The addresses that this controller advertises, as `host:port`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdvertisedAddresses {
    /// The peer port.
    pub peers: String,
    /// The xDS port.
    pub xds: String,
    /// The admin port.
    pub admin: String,
}

/// The settings of a Raft node.
#[derive(Debug, Clone)]
pub struct RaftSettings {
    /// The controller's name, unique in the cluster.
    pub name: String,
    /// The cluster ID, from the secrets.
    pub cluster: String,
    /// The mesh's trust domain. Stored in the state when the cluster is created.
    pub trust_domain: String,
    pub advertise: AdvertisedAddresses,
    /// Peer addresses for discovery. May include this controller's own.
    pub peers: Vec<String>,
    /// The number of controllers that bootstrap the cluster together, or 0 to join by token.
    pub bootstrap_expect: u32,
    /// What empty controllers must wait for, if anything, before they found a new mesh.
    pub founding_blocker: Option<tokio::sync::watch::Receiver<Option<String>>>,
    /// Whether `peers` defines the membership: listed controllers need no token, and unlisted ones
    /// are removed once unreachable.
    pub peers_are_members: bool,
    /// The controller token to join with.
    pub join_token: Option<String>,
    /// The snapshot interval, in entries.
    pub snapshot_every: u64,
    /// The number of entries retained in the log after a snapshot covers them.
    pub log_retention: u64,
    /// How long an issuance record is retained after its certificate expires.
    pub issuance_retention: Duration,
    /// Disk space for issuance records. Defaults to a fraction of the disk.
    pub issuance_max_bytes: Option<u64>,
    /// Disk space to keep free, in bytes. Defaults to a fraction of the disk.
    pub reserve: Option<u64>,
    /// The size of a log segment.
    pub segment_bytes: u64,
    pub timing: Timing,
    /// Returns the current time in Unix milliseconds.
    pub clock: fn() -> u64,
    /// Counts the changes to traffic that finalizing the upgrade would make. It may take long.
    pub count_pending_changes: fn(&Mesh) -> usize,
    pub open_log: OpenLog,
    /// Called on the first failed write or sync, and on any other error that is fatal to Raft.
    pub on_failure: OnFailure,
}

impl RaftSettings {
    pub const SEGMENT_BYTES: u64 = SEGMENT_BYTES;

    /// Returns the configured peer addresses, except this controller's.
    pub(super) fn other_peers(&self) -> impl Iterator<Item = &String> {
        let peers = self.peers.iter();
        peers.filter(|address| **address != self.advertise.peers)
    }

    pub(super) fn config(&self) -> Result<Config, RaftError> {
        let millis = |time: Duration| time.as_millis() as u64;
        Config {
            cluster_name: self.cluster.clone(),
            heartbeat_interval: millis(self.timing.heartbeat),
            election_timeout_min: millis(self.timing.election_min),
            election_timeout_max: millis(self.timing.election_max),
            enable_pre_vote: Some(true),
            // Otherwise a restarted leader would campaign at once, regardless of `enable_elect`.
            enable_leader_restore: Some(false),
            // Replicate while the leader is still syncing, so that a single client is limited only
            // by the disk.
            broadcast_submitted_on_append: Some(true),
            allow_log_reversion: None,
            // Enabled once any lease granted to an earlier leader has expired. See `core`.
            enable_elect: false,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_every),
            // `storage::compaction` purges the log instead.
            max_in_snapshot_log_to_keep: u64::MAX,
            replication_lag_threshold: self.snapshot_every
                + self.log_retention
                + LAG_BEYOND_SNAPSHOT,
            max_payload_entries: MAX_MESSAGE_ENTRIES,
            install_snapshot_timeout: millis(SNAPSHOT_TIMEOUT),
            backoff: Some(BACKOFF.to_owned()),
            ..Config::default()
        }
        .validate()
        .map_err(|error| RaftError::Settings(error.to_string()))
    }
}
