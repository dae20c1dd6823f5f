//! The `workloadApi` section: the socket on which an application fetches its SPIFFE identity.

use super::agent::MAX_SOCKET_PATH;
use super::users::UidSet;
use super::values;
use maille_process::config::FieldReader;
use serde::Serialize;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

/// Verifiers outside the mesh do not see its revocations, so a certificate must expire soon.
const LIFETIME: Duration = Duration::from_secs(3_600);
/// The limits of the mesh's own certificates.
const LIFETIME_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(60)..=Duration::from_secs(48 * 3_600);

/// The settings of a workload's SPIFFE Workload API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct WorkloadApiConfig {
    /// The path of the Unix socket.
    pub socket: PathBuf,
    /// The users who may call, besides root and the proxy's own. In a pod, empty means all.
    #[serde(skip_serializing_if = "UidSet::is_empty")]
    pub users: UidSet,
    /// The lifetime of the application's certificates.
    #[serde(serialize_with = "values::duration_text")]
    pub lifetime: Duration,
    /// Whether the chain continues past the mesh's root, to an external CA. `None` decides by
    /// client.
    #[serde(rename = "externalChain", skip_serializing_if = "Option::is_none")]
    pub external_chain: Option<bool>,
}

impl WorkloadApiConfig {
    /// Reads the section from its parent. `users` is the default for the field of that name.
    pub(super) fn read(parent: &mut FieldReader, users: &UidSet) -> Option<Self> {
        let mut fields = parent.optional_mapping("workloadApi")?;
        fields.require("socket");
        let socket: Option<PathBuf> = fields.string("socket");
        let is_valid =
            |path: &PathBuf| path.is_absolute() && path.as_os_str().len() <= MAX_SOCKET_PATH;
        if !socket.iter().all(is_valid) {
            let text = format!(
                "must be an absolute path of at most {MAX_SOCKET_PATH} bytes, without `unix://`"
            );
            fields.error("socket", text);
        }
        let listed = Some(UidSet::read(&mut fields)).filter(|listed| !listed.is_empty());
        let lifetime = fields.duration("lifetime", LIFETIME_RANGE);
        let external_chain = fields.boolean("externalChain");
        fields.finish();
        Some(Self {
            socket: socket?,
            users: listed.unwrap_or_else(|| users.clone()),
            lifetime: lifetime.unwrap_or(LIFETIME),
            external_chain,
        })
    }
}
