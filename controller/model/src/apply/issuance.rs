//! Issuance command: records certificates and consumes their join tokens atomically.

use prost::Message;

use crate::{
    ApplyResult, IssuanceRecord, Rejection, RejectionCode, Root, RootPhase, State, command::Issue,
};

impl State {
    /// All or nothing, because an unrecorded certificate must not be returned to its client.
    pub(super) fn issue(&mut self, command: &Issue) -> Result<ApplyResult, Rejection> {
        let mut next = self.clone();
        let mut first_record = 0;
        let roots = self.mesh.roots.iter();
        // Not every client trusts a prepared root yet.
        let signing = roots.filter(|root| root.phase() != RootPhase::Prepared);
        let signing: Vec<[u8; 32]> = signing.map(Root::sha256).collect();
        for certificate in &command.certificates {
            let record = IssuanceRecord::decode(certificate.record.clone()).map_err(|error| {
                Rejection::new(
                    RejectionCode::Invalid,
                    format!("the issuance record cannot be read: {error}"),
                )
            })?;
            let root = &record.root_sha256;
            if !root.is_empty() && !signing.iter().any(|known| known[..] == root[..]) {
                let message = "this controller's signing certificate is not from the active root CA; retry in a moment";
                return Err(Rejection::new(RejectionCode::Conflict, message));
            }
            let revocation = next
                .mesh
                .revocation(&certificate.renewed_sha256, &record.spiffe_id);
            if let Some(revocation) = revocation {
                return Err(Rejection::new(
                    RejectionCode::Revoked,
                    revocation.rejection_message(),
                ));
            }
            if certificate.token.is_empty() {
                next.record_renewal(&record);
            } else {
                let token = next.use_workload_token(&certificate.token, &record)?;
                if token.spiffe_id != next.mesh.stored_identity(&record.spiffe_id) {
                    let message = format!(
                        "token {} grants {}, not {}",
                        token.id, token.spiffe_id, record.spiffe_id
                    );
                    return Err(Rejection::new(RejectionCode::Invalid, message));
                }
                next.record_join(&token, &record);
            }
            let number = next.issuance.append(record);
            if first_record == 0 {
                first_record = number;
            }
        }
        *self = next;
        Ok(ApplyResult {
            first_record,
            ..ApplyResult::default()
        })
    }
}
