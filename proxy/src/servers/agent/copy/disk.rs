//! The file in which the copy outlives the agent.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use proxy_core::util::files::{self, FileFormat};
use tracing::{info, warn};
use xds_api::envoy::config::core::v3::Node;
use xds_api::resource::Resource;
use xds_api::type_url::TypeUrl;

use super::store::{ConfigCopy, Resources};

const FORMAT: FileFormat = FileFormat {
    magic: *b"MAILLERC",
    version: 1,
};

#[derive(Message)]
struct CopyRecord {
    #[prost(string, tag = "1")]
    owner: String,
    #[prost(message, optional, tag = "2")]
    node: Option<Node>,
    #[prost(message, repeated, tag = "3")]
    resources: Vec<ResourceRecord>,
}

#[derive(Message)]
struct ResourceRecord {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(bytes = "bytes", tag = "3")]
    body: Bytes,
}

/// The location of the copy, and the workload that it belongs to.
#[derive(Debug, Clone)]
pub(super) struct CopyFile {
    path: PathBuf,
    owner: String,
}

impl CopyFile {
    pub(super) fn new(directory: &Path, owner: String) -> Self {
        Self {
            path: directory.join("relayed"),
            owner,
        }
    }

    /// Reads the copy. It is empty if the file is missing, damaged or another workload's.
    pub(super) fn load(&self) -> ConfigCopy {
        self.read().unwrap_or_else(|error| {
            warn!(
                error = &*error,
                "cannot use the stored copy of the relayed config"
            );
            ConfigCopy::default()
        })
    }

    fn read(&self) -> Result<ConfigCopy, Box<dyn Error>> {
        let Some(bytes) = files::read(&self.path, FORMAT)? else {
            return Ok(ConfigCopy::default());
        };
        let record = CopyRecord::decode(&bytes[..])?;
        if record.owner != self.owner {
            info!("the workload has changed; ignoring the stored copy of the relayed config");
            return Ok(ConfigCopy::default());
        }
        let mut resources = Resources::new();
        for stored in record.resources {
            let kind = TypeUrl::parse(&stored.type_url).ok_or("unknown resource type")?;
            let name: Arc<str> = stored.name.into();
            let resource = Resource::from_bytes(kind, Arc::clone(&name), &stored.body);
            resources.insert((kind, name), Arc::new(resource));
        }
        Ok(ConfigCopy::new(resources, record.node))
    }

    /// Replaces the file. If that fails, deletes it, because it may have outdated policies. Blocks.
    pub(super) fn save(&self, resources: &Resources, node: Option<Node>) {
        let resources = resources
            .iter()
            .map(|((kind, name), resource)| ResourceRecord {
                type_url: kind.to_string(),
                name: name.to_string(),
                body: resource.body().clone(),
            });
        let record = CopyRecord {
            owner: self.owner.clone(),
            node,
            resources: resources.collect(),
        };
        if let Err(error) = files::write(&self.path, FORMAT, &record.encode_to_vec()) {
            let is_deleted = files::remove(&self.path).is_ok();
            warn!(
                error = &error as &dyn Error,
                is_deleted, "cannot save the relayed config; a restart will need a controller"
            );
        }
    }
}
