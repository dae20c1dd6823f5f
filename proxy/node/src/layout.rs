//! The daemon's files. Those below [`STATE`] belong to the node and last until it reboots. Daemons
//! of different releases share them, so their formats only ever gain optional fields.
//!
//! ```text
//! assignment             the controller's last message
//! daemons/<id>           locked while a DaemonSet pod runs, and removed when it terminates
//! pods/<uid>/state.json  the pod's rules and its current proxy
//! pods/<uid>/root/       the root directory of the pod's proxies
//! ```

use super::plaintext::PlaintextConnections;
use super::process::ProcessId;
use serde::{Deserialize, Serialize};
use std::fs::{self, File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use xds_api::runtime::atomic_file::StagedFile;

/// The mount of the node's directory.
pub(super) const STATE: &str = "/var/lib/maille-node";
/// The directory with [`PROXY`] and [`ROOTS`], which proxies see as `/bin`.
pub(super) const PROGRAMS: &str = "/opt/maille";
pub(super) const PROXY: &str = "maille-proxy";
pub(super) const ROOTS: &str = "ca-certificates.crt";
/// Exists once the daemon is ready.
pub(super) const READY_FILE: &str = "/run/ready";
/// The paths in a sidecar's configuration, relative to its root. The daemon's own credentials are
/// mounted at the first.
pub(super) const IDENTITY: &str = "var/run/maille/identity";
const DATA: &str = "var/run/maille/data";

/// One DaemonSet pod, identified by its supervisor. Newer ones sort last.
pub(super) type DaemonId = ProcessId;

/// Writes a file atomically, unless it has this content. Two daemons may write it at once.
pub(super) fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    if fs::read(path).is_ok_and(|current| current == content) {
        return Ok(());
    }
    StagedFile::write(path.with_added_extension("new"), 0o644, content)?.persist(path)
}

pub(super) fn assignment_file() -> PathBuf {
    Path::new(STATE).join("assignment")
}

fn daemons() -> PathBuf {
    Path::new(STATE).join("daemons")
}

pub(super) fn daemon_file(id: DaemonId) -> PathBuf {
    daemons().join(format!("{}-{}", id.started, id.pid))
}

/// Announces a DaemonSet pod, until the returned file is closed or removed.
pub(super) fn register(id: DaemonId) -> io::Result<File> {
    // The directory has the pods' keys, and all proxies have the same user.
    fs::set_permissions(STATE, Permissions::from_mode(0o700))?;
    fs::create_dir_all(daemons())?;
    let file = File::create(daemon_file(id))?;
    file.lock()?;
    Ok(file)
}

/// Returns the newest DaemonSet pod that runs and is not terminating.
pub(super) fn newest_daemon() -> Option<DaemonId> {
    let entries = fs::read_dir(daemons()).into_iter().flatten().flatten();
    let running = entries.filter_map(|entry| {
        let name = entry.file_name();
        let (started, pid) = name.to_str()?.split_once('-')?;
        let (started, pid) = (started.parse().ok()?, pid.parse().ok()?);
        let locked = File::open(entry.path()).ok()?.try_lock_shared();
        matches!(locked, Err(TryLockError::WouldBlock)).then_some(DaemonId { started, pid })
    });
    running.max()
}

/// Returns the UIDs of the pods that have a directory.
pub(super) fn pod_uids() -> Vec<String> {
    let entries = fs::read_dir(Path::new(STATE).join("pods"))
        .into_iter()
        .flatten()
        .flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}

/// What has been done in one network namespace of a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PodState {
    /// The inode of the namespace.
    pub(super) netns: u64,
    /// The node's ID of the proxy's user.
    pub(super) uid: u32,
    /// The arguments with which the rules were installed, if they were.
    pub(super) rules: Option<Vec<String>>,
    /// The last proxy that became ready. It may have exited.
    pub(super) proxy: Option<ProxyRecord>,
    #[serde(flatten)]
    pub(super) plaintext: PlaintextConnections,
    /// When the rules were last found changed or missing, in Unix seconds.
    pub(super) rules_lost_at: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProxyRecord {
    /// The DaemonSet pod in which it runs.
    pub(super) daemon: DaemonId,
    pub(super) process: ProcessId,
    /// Empty once it has been told to leave, and so must be replaced to serve again.
    pub(super) configuration: String,
}

/// One pod's directory.
#[derive(Debug)]
pub(super) struct PodDirectory(PathBuf);

impl PodDirectory {
    pub(super) fn new(uid: &str) -> Self {
        Self(Path::new(STATE).join("pods").join(uid))
    }

    pub(super) fn root(&self) -> PathBuf {
        self.0.join("root")
    }

    pub(super) fn load(&self) -> PodState {
        let text = fs::read(self.0.join("state.json")).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    /// Changes the stored state. It is locked meanwhile, because two daemons may do so.
    pub(super) fn update(&self, change: impl FnOnce(&mut PodState)) -> io::Result<PodState> {
        fs::create_dir_all(&self.0)?;
        let directory = File::open(&self.0)?;
        directory.lock()?;
        let mut state = self.load();
        change(&mut state);
        write(&self.0.join("state.json"), &serde_json::to_vec(&state)?)?;
        Ok(state)
    }

    /// Creates the proxy's root, in which it can write only to its data directory.
    pub(super) fn prepare_root(&self, uid: u32, grant: &str, roots: &str) -> io::Result<()> {
        let root = self.root();
        for directory in ["bin", "dev", "etc", "proc", IDENTITY] {
            fs::create_dir_all(root.join(directory))?;
        }
        write(&root.join(IDENTITY).join("token"), grant.as_bytes())?;
        write(&root.join(IDENTITY).join("roots.pem"), roots.as_bytes())?;
        write(
            &root.join("etc/resolv.conf"),
            &fs::read("/etc/resolv.conf")?,
        )?;
        let data = root.join(DATA);
        match fs::metadata(&data) {
            Ok(metadata) if metadata.uid() == uid => return Ok(()),
            Ok(_) => fs::remove_dir_all(&data)?,
            Err(_) => {}
        }
        fs::create_dir_all(&data)?;
        chown(data, Some(uid), Some(uid))
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        match fs::remove_dir_all(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use prost::Message;
    use proxy_control::identity::IdentityStore;
    use proxy_core::config::Config;
    use proxy_core::testing::released_data_directories;
    use serde_json::Value;
    use xds_api::maille::v1::NodeAssignment;

    #[test]
    fn the_state_of_each_released_daemon_opens_without_loss() {
        for node in released_data_directories("node") {
            let bytes = fs::read(node.join("assignment")).unwrap();
            let assignment = NodeAssignment::decode(&bytes[..]).unwrap();
            assert_eq!(assignment.encode_to_vec(), bytes);
            assert!(!assignment.pods.is_empty());
            for uid in assignment.pods.keys() {
                let directory = PodDirectory(node.join("pods").join(uid));
                let stored = fs::read(directory.0.join("state.json")).unwrap();
                let stored: Value = serde_json::from_slice(&stored).unwrap();
                let state = directory.load();
                let written = serde_json::to_value(&state).unwrap();
                for (key, value) in stored.as_object().unwrap() {
                    assert_eq!(written[key], *value, "{key}");
                }
                let configuration = state.proxy.unwrap().configuration;
                configuration.parse::<Config>().unwrap();
                let identity = IdentityStore::new(&directory.root().join(DATA).join("proxy"));
                assert!(identity.load().unwrap().is_some());
            }
        }
    }
}
