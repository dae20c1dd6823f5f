//! A file of private keys in the data directory. Like the workload's own key, only the proxy's user
//! can read it.

use bytes::Bytes;
use maille_process::logging::error_chain;
use prost::Message;
use proxy_core::config::KeyStorage;
use proxy_core::util::files::{self, FileFormat};
use std::collections::BTreeMap;
use std::path::PathBuf;
use tracing::warn;
use xds_api::maille::v1::FetchKeysResponse;

/// The body is a `FetchKeysResponse`.
const FORMAT: FileFormat = FileFormat {
    magic: *b"MAILLECK",
    version: 1,
};

/// Private keys in DER, by key ID.
pub(super) type EncodedKeys = BTreeMap<String, Bytes>;

/// Blocking access to the file. Failures are logged, because the keys can be fetched again.
#[derive(Debug, Clone)]
pub(super) struct StoredKeys {
    pub(super) path: PathBuf,
    pub(super) storage: KeyStorage,
}

impl StoredKeys {
    /// Returns the stored keys. If keys must stay in memory, removes the file instead.
    pub(super) fn read(&self) -> EncodedKeys {
        if self.storage == KeyStorage::Memory {
            self.write(EncodedKeys::new());
            return EncodedKeys::new();
        }
        let body = files::read(&self.path, FORMAT).unwrap_or_else(|error| {
            warn!(error = error_chain(&error), "cannot read the stored keys");
            None
        });
        let stored = body.and_then(|body| FetchKeysResponse::decode(&body[..]).ok());
        stored.unwrap_or_default().keys
    }

    /// Replaces the stored keys.
    pub(super) fn write(&self, keys: EncodedKeys) {
        let result = if keys.is_empty() || self.storage == KeyStorage::Memory {
            files::remove(&self.path)
        } else {
            files::write(
                &self.path,
                FORMAT,
                &FetchKeysResponse { keys }.encode_to_vec(),
            )
        };
        if let Err(error) = result {
            let error = error_chain(&error);
            warn!(
                error,
                "cannot update the stored keys, so a restart may need a controller"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proxy_core::testing::released_data_directories;

    #[test]
    fn reads_the_keys_stored_by_each_release() {
        for (role, name) in [
            ("sidecar", "client-keys"),
            ("gateway", "client-keys"),
            ("gateway", "gateway-keys"),
        ] {
            let mut paths = released_data_directories(role);
            paths.iter_mut().for_each(|path| path.push(name));
            paths.retain(|path| path.exists());
            assert!(!paths.is_empty(), "no {role} has {name}");
            for path in paths {
                let storage = KeyStorage::Disk;
                let file = StoredKeys { path, storage };
                assert!(!file.read().is_empty(), "{file:?}");
            }
        }
    }
}
