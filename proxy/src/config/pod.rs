//! What a workload has that is a Kubernetes pod: who it is and whom it trusts first is mounted, and nobody has to register it.

use super::fields::Fields;
use super::{HostPort, JoinToken};
use serde::Serialize;
use std::path::PathBuf;

/// How a pod gets its first certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Pod {
    /// The token of its service account, for the audience `maille`. The kubelet changes it in time: it is read at each use.
    #[serde(rename = "serviceAccountTokenFile")]
    pub token: PathBuf,
    /// The mesh's roots as PEM, for the first connection to a controller. Later ones come from the control plane.
    #[serde(rename = "rootsFile")]
    pub roots: PathBuf,
}

impl Pod {
    pub(super) fn read(fields: &mut Fields<'_>) -> Option<Self> {
        let token = fields.text("serviceAccountTokenFile");
        let roots = fields.text("rootsFile");
        match (token, roots) {
            (Some(token), Some(roots)) => Some(Self { token, roots }),
            (Some(_), None) => {
                let text = "is missing; a pod needs the root certificates to verify the first controller that it contacts";
                fields.problem("rootsFile", text);
                None
            }
            (None, Some(_)) => {
                let text = "is only valid with serviceAccountTokenFile; a join token identifies the root CA itself";
                fields.problem("rootsFile", text);
                None
            }
            (None, None) => None,
        }
    }

    /// Everything that others read from a join token stands in the configuration.
    pub(super) fn check(
        &self,
        fields: &Fields<'_>,
        controllers: &[HostPort],
        join_token: Option<&JoinToken>,
        has_trust_domain: bool,
        several: bool,
    ) {
        if join_token.is_some() {
            let text = "cannot be combined with a join token; remove one of them";
            fields.problem("serviceAccountTokenFile", text);
        }
        if several {
            let text = "cannot be combined with workloads, because a pod is a single workload; use workload";
            fields.problem("serviceAccountTokenFile", text);
        }
        if controllers.is_empty() {
            let text = "is missing; it is required with serviceAccountTokenFile";
            fields.problem("controllers", text);
        }
        if !has_trust_domain {
            let text = "is missing; it is required with serviceAccountTokenFile";
            fields.problem("trustDomain", text);
        }
    }
}
