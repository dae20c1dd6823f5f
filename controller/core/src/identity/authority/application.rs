//! Certificates for applications, which get them from their proxy's SPIFFE Workload API. They have
//! the workload's identity, but the controllers' TLS rejects them.

use std::time::Duration;

use xds_api::spiffe::{SpiffeError, SpiffeId};

use super::Authority;
use super::certify::{Entitlement, Holder, IssuedCertificate};
use crate::identity::csr::VerifiedCsr;
use crate::identity::issue::{APPLICATION_ORGANIZATION, IssueError};
use crate::security::pki::{CertificateInfo, SubjectNames};
use controller_model::IssuanceRecord;

/// Every renewal is a replicated record.
const MIN_LIFETIME: Duration = Duration::from_secs(60);

impl Authority {
    /// Issues and records a certificate for the application of the proxy that holds `leaf`.
    pub(crate) async fn certify_application(
        &self,
        csr: &[u8],
        leaf: Option<&CertificateInfo>,
        lifetime: Duration,
    ) -> Result<IssuedCertificate, IssueError> {
        let key = VerifiedCsr::parse(csr)?;
        let leaf = leaf.ok_or(IssueError::NoCredentials)?;
        let state = self.inner.consensus.state().borrow().clone();
        let (renewal, state) = self.authenticate_renewal(Some(leaf), state).await?;
        let id = state.mesh().current_identity(&renewal.spiffe_id).parse();
        let id = id.map_err(|error: SpiffeError| IssueError::Sign(error.to_string()))?;
        let holder = Holder::Application {
            names: &subject(&id),
            lifetime: lifetime.max(MIN_LIFETIME),
        };
        let entitlement = Entitlement {
            rate_limit_key: format!("application of {}", renewal.rate_limit_key),
            reason: format!("{}{}", IssuanceRecord::APPLICATION_REASON, leaf.serial),
            ..renewal
        };
        self.issue("", holder, &key, entitlement, state).await
    }
}

/// Returns a subject that depends only on the identity, for servers that authorize by subject. No
/// proxy can obtain such a common name, because a workload's name has no colon.
fn subject(id: &SpiffeId) -> SubjectNames {
    let namespace = id.namespace().unwrap_or_default();
    let account = id.service_account().unwrap_or_default();
    SubjectNames {
        common_name: format!("{namespace}:{account}"),
        organization: APPLICATION_ORGANIZATION.to_owned(),
        unit: id.trust_domain().to_owned(),
        ..SubjectNames::default()
    }
}
