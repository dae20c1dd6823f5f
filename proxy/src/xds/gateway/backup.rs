//! The copies of a Gateway's private keys that the next process starts with: in the handover, and
//! in the data directory.

use super::keys::{LoadedKey, load_key};
use crate::xds::key_file::{EncodedKeys, StoredKeys};
use bytes::Bytes;
use parking_lot::Mutex;
use proxy_core::config::KeyStorage;
use proxy_core::util::handover::Handover;
use std::path::Path;
use std::sync::Arc;

/// The file in the data directory.
const FILE_NAME: &str = "gateway-keys";

/// Cheap to clone. The default, for a sidecar, has no copies.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeyBackup {
    handover: Handover,
    disk: Option<Arc<DiskCopy>>,
}

struct DiskCopy {
    /// Locked during a write, so that the last write has the newest keys.
    file: Mutex<StoredKeys>,
    keys: Mutex<EncodedKeys>,
}

impl std::fmt::Debug for DiskCopy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DiskCopy")
    }
}

impl DiskCopy {
    fn write(&self) {
        let file = self.file.lock();
        let keys = self.keys.lock().clone();
        file.write(keys);
    }
}

impl KeyBackup {
    /// Reads the stored keys, and makes both copies complete. Blocks.
    pub(crate) fn open(handover: Handover, directory: &Path, storage: KeyStorage) -> Self {
        let path = directory.join(FILE_NAME);
        let file = StoredKeys { path, storage };
        let stored = file.read();
        let inherited = handover.map_keys(|id, der| (id.to_owned(), Bytes::copy_from_slice(der)));
        let disk = (storage == KeyStorage::Disk).then(|| {
            Arc::new(DiskCopy {
                file: Mutex::new(file),
                keys: Mutex::new(stored.clone()),
            })
        });
        let backup = Self { handover, disk };
        let all = stored
            .iter()
            .chain(inherited.iter().map(|(id, der)| (id, der)));
        backup.add(all.map(|(id, der)| (id.as_str(), &der[..])));
        backup
    }

    /// Parses the keys that earlier processes have left.
    pub(super) fn load(&self) -> Vec<LoadedKey> {
        let Some(disk) = &self.disk else {
            return self.handover.map_keys(load_key);
        };
        let keys = disk.keys.lock();
        keys.iter().map(|(id, der)| load_key(id, der)).collect()
    }

    /// Adds keys in DER. Blocks.
    pub(super) fn add<'a>(&self, keys: impl Iterator<Item = (&'a str, &'a [u8])> + Clone) {
        self.handover.add_keys(keys.clone());
        let Some(disk) = &self.disk else { return };
        let mut held = disk.keys.lock();
        let before = held.len();
        held.extend(keys.map(|(id, der)| (id.to_owned(), Bytes::copy_from_slice(der))));
        let is_changed = held.len() != before;
        drop(held);
        if is_changed {
            disk.write();
        }
    }

    /// Removes the keys whose ID is no longer used. The file is written in the background.
    pub(super) fn retain(&self, is_used: impl Fn(&str) -> bool) {
        self.handover.retain_keys(&is_used);
        let Some(disk) = &self.disk else { return };
        let mut held = disk.keys.lock();
        let before = held.len();
        held.retain(|id, _| is_used(id));
        if held.len() != before {
            let disk = disk.clone();
            tokio::task::spawn_blocking(move || disk.write());
        }
    }
}
