//! Starts Raft on the data directory and the peer TLS.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tracing::error;

use crate::admin::count_pending_changes;
use crate::app::cli::failure::BoxError;
use crate::app::{AppError, RaftOptions};
use controller_core::config::Config;
use controller_core::consensus::Consensus;
use controller_core::security::peer_ca::{ClusterSecrets, PeerTls};
use controller_core::util::clock;
use controller_core::util::supervise::Supervisor;
use controller_k8s::StateMarker;
use controller_raft::{AdvertisedAddresses, Phase, Raft, RaftError, RaftSettings};
use controller_store::StoreError;
use controller_store::directory::DataDirectory;
use controller_store::file_system::Disk;
use controller_store::log::OnFailure;

/// As documented in `app::EXIT_CODES`.
const EXIT_REFUSED: i32 = 3;
const EXIT_VITAL_PART: i32 = 4;

/// A running Raft node with its peer TLS identity.
pub(in crate::app) struct StartedRaft {
    pub(in crate::app) raft: Raft,
    pub(super) peer_tls: PeerTls,
}

/// The data directory belongs to another cluster.
#[derive(Debug, thiserror::Error)]
#[error(
    "the data directory {path} belongs to cluster {found}, but the secrets belong to cluster \
     {expected}; put this data's secrets back, or set dataDir to this cluster's directory. A new \
     join token in place of bootstrapExpect also works; see docs/guides/disaster-recovery.md"
)]
struct ForeignDirectory {
    path: PathBuf,
    found: String,
    expected: String,
}

pub(in crate::app) async fn start(
    supervisor: &mut Supervisor,
    config: &Config,
    options: RaftOptions,
    secrets: &ClusterSecrets,
    listener: std::net::TcpListener,
    marker: Option<StateMarker>,
) -> Result<StartedRaft, AppError> {
    let directory = Arc::new(open_directory(&config.data_dir, secrets)?);
    let id = directory.id().to_string();
    let peer_tls = PeerTls::new(secrets, &config.secrets, &config.name, &id)?;
    let stage = supervisor.stage("raft");
    peer_tls.start_renewal(&stage);
    let mut settings = settings(config, options, secrets, &directory)?;
    let blocker = watch::Sender::new(Some("the API server".to_owned()));
    settings.founding_blocker = marker.is_some().then(|| blocker.subscribe());
    let is_joining = settings.join_token.is_some();
    let raft = Raft::start(settings, directory, listener, &peer_tls, stage.clone())
        .await
        .map_err(start_error)?;
    stage.spawn_until_stopped("cluster time", raft.clone().follow_cluster_time());
    if is_joining {
        let (mut phase, config, stopping) = (raft.phase(), config.clone(), stage.stopping());
        stage.spawn("join token", async move {
            let joined = phase.wait_for(|phase| *phase == Phase::Running);
            if let Some(Ok(_)) = stopping.run_until_cancelled(joined).await {
                super::rejoin::mark_spent(&config);
            }
        });
    }
    if let Some(marker) = marker {
        let (mut phase, is_leader) = (raft.phase(), raft.leader_watch());
        stage.spawn_until_stopped("state marker", async move {
            tokio::select! {
                () = marker.block_founding(&blocker) => {}
                _ = phase.wait_for(|phase| *phase == Phase::Running) => {}
            }
            marker.maintain(is_leader).await;
        });
    }
    Ok(StartedRaft { raft, peer_tls })
}

pub(in crate::app) fn open_directory(
    path: &Path,
    secrets: &ClusterSecrets,
) -> Result<DataDirectory, AppError> {
    let directory = DataDirectory::open(path, Arc::new(Disk)).map_err(directory_error)?;
    match directory.identity().membership {
        Some(membership) if membership.cluster != secrets.cluster_id() => {
            Err(directory_error(ForeignDirectory {
                path: path.to_owned(),
                found: membership.cluster,
                expected: secrets.cluster_id().to_owned(),
            }))
        }
        _ => Ok(directory),
    }
}

pub(in crate::app) fn settings(
    config: &Config,
    options: RaftOptions,
    secrets: &ClusterSecrets,
    directory: &DataDirectory,
) -> Result<RaftSettings, AppError> {
    Ok(RaftSettings {
        name: config.name.clone(),
        cluster: secrets.cluster_id().to_owned(),
        trust_domain: config.trust_domain.clone(),
        advertise: AdvertisedAddresses {
            peers: config.advertise.peers.clone(),
            xds: config.advertise.xds.clone(),
            admin: config.advertise.admin.clone(),
        },
        peers: config.peers.clone(),
        bootstrap_expect: config.bootstrap_expect,
        founding_blocker: None,
        peers_are_members: config.peers_are_members,
        join_token: join_token(config.join_token_file.as_deref(), directory)?,
        snapshot_every: config.snapshot_every,
        log_retention: config.keep_log,
        issuance_retention: Duration::from_secs(config.keep_issuance_seconds),
        issuance_max_bytes: None,
        reserve: None,
        segment_bytes: RaftSettings::SEGMENT_BYTES,
        timing: options.timing.multiplied(config.raft_multiplier),
        clock: clock::system_millis,
        count_pending_changes,
        open_log: options.open_log,
        on_failure: OnFailure(Arc::new(exit_process)),
    })
}

/// Reads the join token, unless this is already a member: its token is spent and the file may be
/// gone.
fn join_token(file: Option<&Path>, directory: &DataDirectory) -> Result<Option<String>, AppError> {
    match file {
        Some(file) if directory.identity().membership.is_none() => read_token(file).map(Some),
        _ => Ok(None),
    }
}

pub(super) fn read_token(path: &Path) -> Result<String, AppError> {
    let text = xds_api::text::read(path).map_err(|source| AppError::Read {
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

/// Exits at once. The kernel may have dropped data that it could not write, so the disk cannot be
/// trusted. Also called when the cluster rejects this controller.
fn exit_process(failure: &StoreError) {
    let text = failure.full_text();
    error!(failure = text, "fatal error; exiting immediately");
    xds_api::runtime::stderr::write_final(&format!("error: {text}\n"));
    std::process::exit(match failure {
        StoreError::Rejected(_) | StoreError::Foreign { .. } | StoreError::Corrupt { .. } => {
            EXIT_REFUSED
        }
        _ => EXIT_VITAL_PART,
    });
}

pub(in crate::app) fn directory_error(source: impl Into<BoxError>) -> AppError {
    AppError::refused("use the data directory", source)
}

pub(in crate::app) fn start_error(failure: RaftError) -> AppError {
    match failure {
        RaftError::Store(source) => directory_error(source),
        RaftError::Rejected(_) => AppError::refused("set up this cluster member", failure),
        _ => AppError::Start {
            part: "Raft",
            source: Box::new(failure),
        },
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use controller_store::directory::DirectoryMembership;

    #[test]
    fn member_starts_without_its_join_token() {
        let temporary = tempfile::tempdir().unwrap();
        let directory =
            DataDirectory::open(&temporary.path().join("data"), Arc::new(Disk)).unwrap();
        let file = temporary.path().join("token");
        let token = || join_token(Some(file.as_path()), &directory);
        let error = token().unwrap_err().to_string();
        assert!(error.contains("write the token from"), "{error}");
        std::fs::write(&file, "t1\n").unwrap();
        assert_eq!(token().unwrap().as_deref(), Some("t1"));

        std::fs::remove_file(&file).unwrap();
        let cluster = "one".to_owned();
        directory
            .join(DirectoryMembership { cluster, node: 4 })
            .unwrap();
        assert_eq!(token().unwrap(), None);
    }
}
