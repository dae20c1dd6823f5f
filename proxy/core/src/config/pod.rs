//! Settings for a Kubernetes pod. Its token and initial trust roots are mounted files, and it needs
//! no registration.

use super::{Config, HostPort, JoinTokenSource};
use maille_process::config::FieldReader;
use serde::Serialize;
use std::path::PathBuf;

/// The credentials with which a pod gets its first certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PodConfig {
    /// The service account token, with audience `maille`. Read at each use, as the kubelet rotates
    /// it.
    #[serde(rename = "serviceAccountTokenFile")]
    pub token: PathBuf,
    /// The mesh's trust roots as PEM, for the first controller connection. Later roots come from
    /// the control plane.
    #[serde(rename = "rootsFile")]
    pub roots: PathBuf,
}

impl Config {
    /// Returns whether the proxy is an ordinary container beside an application. Such a sidecar
    /// gets SIGTERM together with the application, and is the only one that needs a `drainDelay`.
    ///
    /// A field cannot state this, because a pod may pin a proxy image that would reject the field.
    pub fn is_non_native_sidecar(&self) -> bool {
        self.pod.is_some() && self.gateway.is_none() && !self.drain_delay.is_zero()
    }
}

impl PodConfig {
    pub(super) fn read(fields: &mut FieldReader) -> Option<Self> {
        let token = fields.string("serviceAccountTokenFile");
        let roots = fields.string("rootsFile");
        let text = match (token, roots) {
            (Some(token), Some(roots)) => return Some(Self { token, roots }),
            (None, None) => return None,
            (Some(_), None) => {
                "is missing; a pod needs the root certificates to verify the first controller that it contacts"
            }
            (None, Some(_)) => {
                "is only valid with serviceAccountTokenFile; a join token identifies the root CA itself"
            }
        };
        fields.error("rootsFile", text);
        None
    }

    /// Checks that the configuration has the values that a join token would otherwise supply.
    pub(super) fn validate(
        &self,
        fields: &FieldReader,
        controllers: &[HostPort],
        join_token: Option<&JoinTokenSource>,
        has_trust_domain: bool,
        multiple: bool,
    ) {
        if join_token.is_some() {
            let text = "cannot be combined with a join token; remove one of them";
            fields.error("serviceAccountTokenFile", text);
        }
        if multiple {
            let text = "cannot be combined with workloads, because a pod is a single workload; use workload";
            fields.error("serviceAccountTokenFile", text);
        }
        if controllers.is_empty() {
            let text = "is missing; it is required with serviceAccountTokenFile";
            fields.error("controllers", text);
        }
        if !has_trust_domain {
            let text = "is missing; it is required with serviceAccountTokenFile";
            fields.error("trustDomain", text);
        }
    }
}
