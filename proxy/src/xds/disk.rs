//! The on-disk cache of the last good config. Holds raw resources, and expires with the
//! certificate.

use bytes::Bytes;
use prost::Message;
use proxy_core::util::files;
use proxy_core::util::files::{FileError, FileFormat};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use xds_api::mesh_version::MeshVersion;
use xds_api::type_url::TypeUrl;
use xds_api::workload_digest::WorkloadDigest;

use super::state::{FOREIGN_VERSION, ResourceStore};

const FORMAT: FileFormat = FileFormat {
    magic: *b"MAILLESN",
    version: 1,
};

#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(string, tag = "1")]
    identity: String,
    #[prost(int64, tag = "2")]
    not_after: i64,
    #[prost(uint64, tag = "3")]
    incarnation: u64,
    #[prost(uint64, tag = "4")]
    index: u64,
    #[prost(message, repeated, tag = "5")]
    resources: Vec<Resource>,
    /// Empty for a pod and a gateway, and in files of releases before 0.4.0.
    #[prost(bytes = "vec", tag = "6")]
    workload_digest: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct Resource {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(string, tag = "3")]
    version: String,
    #[prost(bytes = "bytes", tag = "4")]
    body: Bytes,
}

/// The reason why the cached config is unusable.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConfigCacheError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("cannot decode the config in {path}")]
    Content {
        path: PathBuf,
        source: prost::DecodeError,
    },
    #[error("{path} belongs to {found}, but this proxy is {expected}; ignoring it")]
    Identity {
        path: PathBuf,
        found: String,
        expected: String,
    },
    #[error("{path} expired together with its certificate; ignoring it")]
    Expired { path: PathBuf },
}

/// The identity that a config belongs to, and its certificate's expiry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CacheOwner {
    pub(super) identity: Arc<str>,
    /// Unix seconds.
    pub(super) not_after: i64,
    pub(super) digest: Option<WorkloadDigest>,
}

/// The contents of the cache.
#[derive(Debug)]
pub(super) struct CachedConfig {
    pub(super) version: MeshVersion,
    pub(super) resources: Vec<(TypeUrl, Arc<str>, String, Bytes)>,
    workload_digest: Vec<u8>,
}

impl CachedConfig {
    /// Marks the inbound listener if other labels or ports have selected its policies. Returns
    /// whether that is so.
    pub(super) fn mark_foreign_policies(&mut self, digest: WorkloadDigest) -> bool {
        let is_foreign =
            !self.workload_digest.is_empty() && self.workload_digest != digest.as_bytes();
        if is_foreign {
            for (_, name, version, _) in &mut self.resources {
                if name.starts_with("in/") {
                    FOREIGN_VERSION.clone_into(version);
                }
            }
        }
        is_foreign
    }
}

/// The cache file.
#[derive(Debug, Clone)]
pub(super) struct ConfigCache {
    path: PathBuf,
}

impl ConfigCache {
    pub(super) fn new(directory: &Path) -> Self {
        Self {
            path: directory.join("configuration"),
        }
    }

    /// Loads the cached config. Fails unless it is for `identity` and valid at `now` (Unix
    /// seconds).
    pub(super) fn load(
        &self,
        identity: &str,
        now: i64,
    ) -> Result<Option<CachedConfig>, ConfigCacheError> {
        let Some(body) = files::read(&self.path, FORMAT)? else {
            return Ok(None);
        };
        let path = self.path.clone();
        let record = match Record::decode(Bytes::from(body)) {
            Ok(record) => record,
            Err(source) => return Err(ConfigCacheError::Content { path, source }),
        };
        if record.identity != identity {
            return Err(ConfigCacheError::Identity {
                path,
                found: record.identity,
                expected: identity.to_owned(),
            });
        }
        if now >= record.not_after {
            return Err(ConfigCacheError::Expired { path });
        }
        let version = MeshVersion {
            incarnation: record.incarnation,
            index: record.index,
        };
        // Skip types that this version does not know, since it never subscribes to them.
        let parse = |stored: Resource| {
            let kind = TypeUrl::parse(&stored.type_url)?;
            Some((kind, Arc::from(stored.name), stored.version, stored.body))
        };
        let resources = record.resources.into_iter().filter_map(parse).collect();
        Ok(Some(CachedConfig {
            version,
            resources,
            workload_digest: record.workload_digest,
        }))
    }

    /// Serializes a config.
    pub(super) fn encode(
        owner: &CacheOwner,
        version: MeshVersion,
        store: &ResourceStore,
    ) -> Vec<u8> {
        let mut resources = Vec::new();
        for kind in TypeUrl::ALL {
            let mut names: Vec<_> = store.by_type(kind).iter().collect();
            names.sort_by_key(|(name, _)| Arc::clone(name));
            resources.extend(names.into_iter().map(|(name, resource)| Resource {
                type_url: kind.to_string(),
                name: name.to_string(),
                version: resource.version.clone(),
                body: resource.body.clone(),
            }));
        }
        let record = Record {
            identity: owner.identity.to_string(),
            not_after: owner.not_after,
            incarnation: version.incarnation,
            index: version.index,
            resources,
            workload_digest: owner
                .digest
                .map_or_else(Vec::new, |it| it.as_bytes().to_vec()),
        };
        record.encode_to_vec()
    }

    /// Writes the output of `encode`.
    pub(super) fn store(&self, body: &[u8]) -> Result<(), FileError> {
        files::write(&self.path, FORMAT, body)
    }

    /// Removes the file, which works even on a full disk.
    pub(super) fn remove(&self) -> Result<(), FileError> {
        files::remove(&self.path)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::xds::state::XdsState;
    use proxy_control::identity::IdentityStore;
    use proxy_core::testing::released_data_directories;
    use proxy_rules::snapshot::Snapshot;

    /// Loads the identity and every resource of a data directory, as at a time when they were
    /// valid.
    fn restore(
        directory: &Path,
        [account, workload]: [&str; 2],
        gateway: Option<&str>,
    ) -> Arc<Snapshot> {
        let credentials = IdentityStore::new(directory).load().unwrap().unwrap();
        let identity = credentials.identity.clone();
        // Later recordings have changed their trust domain.
        let expected = ["mesh.test", "east.test"]
            .map(|domain| format!("spiffe://{domain}/ns/shop/sa/{account}"));
        assert!(expected.contains(&identity.to_string()), "{identity}");

        let while_valid = credentials.not_before;
        let saved = ConfigCache::new(directory).load(&identity, while_valid);
        let saved = saved.unwrap().unwrap();
        let stored = saved.resources.len();
        let inbound = format!("in/shop/{workload}").into();
        let mut state = XdsState::new(identity, inbound, "roots/mesh.test".into());
        if let Some(name) = gateway {
            state.serve_gateway("shop", name);
        }
        state.restore(saved.version, saved.resources);
        // `restore` skips a resource that it cannot read.
        let restored = TypeUrl::ALL.map(|kind| state.store().by_type(kind).len());
        assert_eq!(restored.iter().sum::<usize>(), stored, "{directory:?}");
        state.snapshot()
    }

    #[test]
    fn loads_the_identity_and_config_stored_by_each_released_sidecar() {
        for directory in released_data_directories("sidecar") {
            let snapshot = restore(&directory, ["web", "web"], None);
            assert!(snapshot.inbound.is_some());
            assert!(snapshot.routes.contains_key("shop/api:80"));
            assert!(snapshot.endpoints.contains_key("shop/api:80"));
        }
    }

    #[test]
    fn loads_the_identity_and_config_stored_by_each_released_gateway() {
        for directory in released_data_directories("gateway") {
            let snapshot = restore(&directory, ["edge-maille", "edge-1"], Some("edge"));
            assert!(snapshot.gateway.is_some());
            assert!(snapshot.endpoints.contains_key("shop/api:80"));
        }
    }
}
