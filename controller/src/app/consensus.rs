//! The data directory, the peers' TLS and Raft over both.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tonic::Status;
use tracing::error;
use xds_api::maille::v1::{LoadsRequest, LoadsResponse, Preview, Proxy};

use super::{Engine, Failure};
use crate::config::Config;
use crate::consensus::RosterSource;
use crate::health::Readiness;
use crate::model::Command;
use crate::peer_ca::{PeerTls, Secrets};
use crate::raft::{Addresses, Raft, RaftError, Settings, system_clock};
use crate::registration::Leases;
use crate::store::StoreError;
use crate::store::directory::Directory;
use crate::store::file_system::Disk;
use crate::store::log::OnFailure;
use crate::supervise::Supervisor;
use crate::xds::{LoadReports, Xds};

/// As `app::EXIT_CODES` says.
const EXIT_REFUSED: i32 = 3;
const EXIT_VITAL_PART: i32 = 4;

/// Raft, running, and who this controller is to its peers.
pub(super) struct Consensus {
    pub(super) raft: Raft,
    pub(super) peer_tls: PeerTls,
}

/// Another cluster's data directory.
#[derive(Debug, thiserror::Error)]
#[error(
    "the data directory {path} belongs to cluster {found}, but the secrets belong to cluster \
     {ours}; set dataDir to this cluster's directory, or to an empty one"
)]
struct ForeignDirectory {
    path: PathBuf,
    found: String,
    ours: String,
}

impl Consensus {
    /// Peers may ask for what is not in the log.
    pub(super) fn answer_peers(
        &self,
        leases: Leases,
        xds: Xds,
        loads: LoadReports,
        ready: Readiness,
    ) {
        self.raft.take_leases(Arc::new(leases));
        let roster = Roster { xds, loads, ready };
        self.raft.name_clients(Arc::new(roster));
    }
}

pub(super) async fn start(
    supervisor: &mut Supervisor,
    config: &Config,
    engine: Engine,
    secrets: &Secrets,
    listener: std::net::TcpListener,
) -> Result<Consensus, Failure> {
    let directory = Arc::new(open_directory(&config.data_dir, secrets)?);
    let id = directory.id().to_string();
    let peer_tls = PeerTls::new(secrets, &config.secrets, &config.name, &id)?;
    let stage = supervisor.stage("raft");
    peer_tls.keep_fresh(&stage);
    let settings = settings(config, engine, secrets, &directory)?;
    let raft = Raft::start(settings, directory, listener, &peer_tls, stage)
        .await
        .map_err(failure)?;
    Ok(Consensus { raft, peer_tls })
}

pub(super) fn open_directory(path: &Path, secrets: &Secrets) -> Result<Directory, Failure> {
    let directory = Directory::open(path, Arc::new(Disk)).map_err(refused)?;
    match directory.identity().membership {
        Some(membership) if membership.cluster != secrets.cluster_id() => Err(Failure::Refused {
            action: "use the data directory",
            source: Box::new(ForeignDirectory {
                path: path.to_owned(),
                found: membership.cluster,
                ours: secrets.cluster_id().to_owned(),
            }),
        }),
        _ => Ok(directory),
    }
}

pub(super) fn settings(
    config: &Config,
    engine: Engine,
    secrets: &Secrets,
    directory: &Directory,
) -> Result<Settings, Failure> {
    Ok(Settings {
        name: config.name.clone(),
        cluster: secrets.cluster_id().to_owned(),
        trust_domain: config.trust_domain.clone(),
        advertise: Addresses {
            peers: config.advertise.peers.clone(),
            xds: config.advertise.xds.clone(),
            admin: config.advertise.admin.clone(),
        },
        peers: config.peers.clone(),
        bootstrap_expect: config.bootstrap_expect,
        peers_are_members: config.peers_are_members,
        join_token: join_token(config.join_token_file.as_deref(), directory)?,
        snapshot_every: config.snapshot_every,
        keep_log: config.keep_log,
        keep_issuance: Duration::from_secs(config.keep_issuance_seconds),
        issuance_room: None,
        reserve: None,
        segment_bytes: Settings::SEGMENT_BYTES,
        timing: engine.timing,
        clock: system_clock,
        open_log: engine.open_log,
        on_failure: OnFailure(Arc::new(end_process)),
    })
}

/// What this directory joins with. A member needs nothing: its token was good once, and the file may be gone.
fn join_token(file: Option<&Path>, directory: &Directory) -> Result<Option<String>, Failure> {
    match file {
        Some(file) if directory.identity().membership.is_none() => read_token(file).map(Some),
        _ => Ok(None),
    }
}

pub(super) fn read_token(path: &Path) -> Result<String, Failure> {
    let text = std::fs::read_to_string(path).map_err(|source| Failure::Read {
        path: path.to_owned(),
        remedy: match source.kind() {
            io::ErrorKind::PermissionDenied => {
                "make the controller's user the owner of the file (with the Debian packages: `chown maille:`)"
            }
            _ => "write the token from `maille token create --controller` to this file",
        },
        source,
    })?;
    Ok(text.trim().to_owned())
}

/// What the kernel could not write it may have dropped: nothing that follows could be believed. A cluster that refuses this
/// controller ends it here too.
fn end_process(failure: &StoreError) {
    let text = failure.full_text();
    error!(failure = text, "fatal error; exiting immediately");
    xds_api::stderr::say_last(&format!("error: {text}\n"));
    std::process::exit(match failure {
        StoreError::Refused(_) | StoreError::Foreign { .. } | StoreError::Damaged { .. } => {
            EXIT_REFUSED
        }
        _ => EXIT_VITAL_PART,
    });
}

fn refused(source: StoreError) -> Failure {
    Failure::Refused {
        action: "use the data directory",
        source: Box::new(source),
    }
}

pub(super) fn failure(failure: RaftError) -> Failure {
    match failure {
        RaftError::Store(source) => refused(source),
        RaftError::Refused(_) => Failure::Refused {
            action: "set up this cluster member",
            source: Box::new(failure),
        },
        _ => Failure::Start {
            part: "Raft",
            source: Box::new(failure),
        },
    }
}

/// This controller's xDS clients, for the others.
#[derive(Debug)]
struct Roster {
    xds: Xds,
    loads: LoadReports,
    ready: Readiness,
}

impl RosterSource for Roster {
    fn proxies(&self) -> Vec<Proxy> {
        self.xds.proxies()
    }

    fn streams(&self) -> usize {
        self.xds.streams()
    }

    fn serves(&self) -> bool {
        self.ready.serves()
    }

    fn preview(&self, command: Command, index: u64) -> BoxFuture<'static, Result<Preview, Status>> {
        let xds = self.xds.clone();
        Box::pin(async move { xds.preview(command, index).await })
    }

    fn loads(&self, request: &LoadsRequest) -> Result<LoadsResponse, Status> {
        self.loads.look(request)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::store::directory::Membership;

    #[test]
    fn a_member_starts_without_the_token_by_which_it_has_joined() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::open(&temporary.path().join("data"), Arc::new(Disk)).unwrap();
        let file = temporary.path().join("token");
        let token = || join_token(Some(file.as_path()), &directory);
        let refused = token().unwrap_err().to_string();
        assert!(refused.contains("write the token from"), "{refused}");
        std::fs::write(&file, "t1\n").unwrap();
        assert_eq!(token().unwrap().as_deref(), Some("t1"));

        std::fs::remove_file(&file).unwrap();
        let cluster = "one".to_owned();
        directory.join(Membership { cluster, node: 4 }).unwrap();
        assert_eq!(token().unwrap(), None);
    }
}
