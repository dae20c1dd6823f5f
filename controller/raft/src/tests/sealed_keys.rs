//! Tests that no plaintext key reaches a real data directory (log, tables, snapshots) or a backup.
#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::sync::Arc;

use crate::testing::TEST_TIMEOUT;
use crate::{AdvertisedAddresses, OpenLog, Raft, RaftSettings, Timing};
use controller_core::consensus::Consensus;
use controller_core::identity::testing::{contains_secret, plaintext_keys, settings, unsealed};
use controller_core::identity::{Authority, CaState, Keyring, ServerTls};
use controller_core::security::peer_ca::{
    AdminCertificateSpec, AdminGrant, ClusterSecrets, PeerTls,
};
use controller_core::util::supervise::Supervisor;
use controller_model::command::SetTrust;
use controller_model::{Command, Proposal};
use controller_store::directory::DataDirectory;
use controller_store::file_system::Disk;
use controller_store::log::OnFailure;

/// Concatenates all files under a directory.
fn read_all_files(dir: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            bytes.extend(read_all_files(&path))
        } else {
            bytes.extend(std::fs::read(&path).unwrap())
        }
    }
    bytes
}

fn raft_settings(cluster: &str) -> RaftSettings {
    RaftSettings {
        founding_blocker: None,
        name: "c1".to_owned(),
        cluster: cluster.to_owned(),
        trust_domain: "mesh.local".to_owned(),
        advertise: AdvertisedAddresses {
            peers: "127.0.0.1:1".to_owned(),
            xds: "127.0.0.1:2".to_owned(),
            admin: "127.0.0.1:3".to_owned(),
        },
        peers: Vec::new(),
        bootstrap_expect: 1,
        peers_are_members: false,
        join_token: None,
        snapshot_every: 50,
        log_retention: 10,
        issuance_retention: std::time::Duration::from_secs(3_600),
        issuance_max_bytes: None,
        reserve: Some(0),
        segment_bytes: 1 << 20,
        timing: Timing::default(),
        clock: controller_core::util::clock::system_millis,
        count_pending_changes: |_| 0,
        open_log: OpenLog::segments(),
        on_failure: OnFailure(Arc::new(|error| panic!("{error}"))),
    }
}

/// Starts a controller with on-disk storage and waits for its root.
async fn start_controller(dir: &Path, supervisor: &mut Supervisor) -> (Raft, Authority) {
    let admin = AdminCertificateSpec {
        name: "ada".to_owned(),
        grant: AdminGrant::full_access(),
        directory: dir.join("admin"),
        endpoints: Vec::new(),
    };
    let directory = dir.join("secrets");
    controller_core::security::peer_ca::init(&directory, "mesh.local", &admin, None).unwrap();
    let secrets = ClusterSecrets::load(&directory).unwrap();
    let data = Arc::new(DataDirectory::open(&dir.join("data"), Arc::new(Disk)).unwrap());
    let tls = PeerTls::new(&secrets, &directory, "c1", &data.id().to_string()).unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let config = raft_settings(secrets.cluster_id());
    let raft = Raft::start(config, data, listener, &tls, supervisor.stage("raft"))
        .await
        .unwrap();
    let keyring = Keyring::from_secrets(&secrets);
    let consensus: Arc<dyn Consensus> = Arc::new(raft.clone());
    let stage = supervisor.stage("identity");
    let authority = Authority::start(&stage, settings(), keyring, consensus, ServerTls::new());
    let mut state = authority.state();
    let issuing = state.wait_for(|state| *state == CaState::Issuing);
    tokio::time::timeout(TEST_TIMEOUT, issuing)
        .await
        .unwrap()
        .unwrap();
    (raft, authority)
}

async fn write(raft: &Raft, command: Command) {
    let proposal = Proposal {
        author: "test".to_owned(),
        client: String::new(),
        sequence: 0,
        time_millis: 0,
        command,
    };
    raft.propose(proposal).await.unwrap().into_result().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_plaintext_key_on_disk_or_in_a_backup_unless_sealing_is_bypassed() {
    let dir = tempfile::tempdir().unwrap();
    let mut supervisor = Supervisor::new();
    let (raft, _authority) = start_controller(dir.path(), &mut supervisor).await;
    for _ in 0..120 {
        write(&raft, Command::Tick).await;
    }
    let mut backup = Vec::new();
    raft.backup().await.unwrap().write_to(&mut backup).unwrap();
    crate::testing::wait_until("a local snapshot", || {
        (raft.status().snapshot > 0).then_some(())
    })
    .await;
    let state = raft.state().borrow().clone();
    let keyring = Keyring::new(
        ClusterSecrets::load(&dir.path().join("secrets"))
            .unwrap()
            .kek()
            .clone(),
    );
    let [root, data_key] = plaintext_keys(&state, &keyring);
    let disk = read_all_files(&dir.path().join("data"));
    assert!(
        contains_secret(&disk, &state.mesh().roots()[0].certificate),
        "the scan does not see the log"
    );
    assert!(!contains_secret(&disk, &root) && !contains_secret(&disk, &data_key));

    assert!(!contains_secret(&backup, &root) && !contains_secret(&backup, &data_key));

    let sealed = vec![unsealed("data-key", &data_key), unsealed("root", &root)];
    let roots = state.mesh().roots().to_vec();
    write(
        &raft,
        Command::SetTrust(SetTrust {
            expected_revision: state.trust_revision(),
            roots,
            sealed,
        }),
    )
    .await;
    let disk = read_all_files(&dir.path().join("data"));
    assert!(contains_secret(&disk, &root) && contains_secret(&disk, &data_key));
    raft.stop().await;
    supervisor.stop().await;
}
