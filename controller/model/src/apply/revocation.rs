//! Revocation commands. A certificate or identity stays revoked until it is unrevoked or expires.

use std::sync::Arc;

use crate::{
    ApplyResult, Rejection, RejectionCode, Revocation, State,
    command::Unrevoke,
    limits::{MAX_EXPIRIES_PER_ENTRY, MAX_REASON_BYTES, MAX_REVOCATIONS},
};

impl State {
    /// Adds a revocation, or replaces one with a different reason or expiry. An administrator's is
    /// always replaced, because it covers the certificates issued up to that time.
    pub(super) fn revoke(
        &mut self,
        revocation: &Revocation,
        author: &str,
    ) -> Result<ApplyResult, Rejection> {
        self.validate_revocation(revocation)?;
        let existing = self.mesh.revocations.get(&revocation.subject).cloned();
        let is_same = |existing: &Arc<Revocation>| {
            existing.reason == revocation.reason
                && existing.expires_at == revocation.expires_at
                && existing.hosts == revocation.hosts
        };
        if !revocation.is_administrator() && existing.as_ref().is_some_and(is_same) {
            return Ok(ApplyResult::default());
        }
        match existing {
            Some(existing) => {
                self.revocations_by_expiry
                    .remove(&(existing.expires_at, existing.subject.clone()));
            }
            None if self.mesh.revocations.len() >= MAX_REVOCATIONS => {
                let message = format!(
                    "the limit of {MAX_REVOCATIONS} revocations is reached; revoke an identity instead of its individual certificates, or remove revocations with `maille ca unrevoke`"
                );
                return Err(Rejection::new(RejectionCode::Exhausted, message));
            }
            // An administrator has no mesh connections that would need to be closed.
            None if revocation.is_administrator() => {}
            None => self.mesh.revoked_at = self.log_index,
        }
        self.put_revocation(Revocation {
            author: author.to_owned(),
            revoked_at: self.time_seconds(),
            ..revocation.clone()
        });
        self.touch_mesh();
        Ok(ApplyResult::default())
    }

    fn validate_revocation(&self, revocation: &Revocation) -> Result<(), Rejection> {
        let invalid = |message: String| Err(Rejection::new(RejectionCode::Invalid, message));
        let is_digest = |text: &str| {
            let is_lower_hex = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
            text.len() == 64 && text.bytes().all(is_lower_hex)
        };
        let is_valid = if revocation.is_certificate() {
            is_digest(&revocation.subject) && revocation.expires_at != 0
        } else {
            revocation.subject.starts_with("spiffe://")
        };
        if !is_valid || !revocation.spiffe_id.starts_with("spiffe://") {
            return invalid("a revocation needs either a SPIFFE ID, or a certificate's SHA-256 fingerprint, identity and expiry time".to_owned());
        }
        if revocation.expires_at != 0 && revocation.expires_at < self.time_seconds() {
            return invalid(format!("{} has already expired", revocation.subject));
        }
        if revocation.reason.trim().is_empty() || revocation.reason.len() > MAX_REASON_BYTES {
            return invalid(format!(
                "a revocation needs a reason of at most {MAX_REASON_BYTES} bytes"
            ));
        }
        Ok(())
    }

    /// Stores a revocation and indexes its expiry.
    pub(crate) fn put_revocation(&mut self, revocation: Revocation) {
        let subject = revocation.subject.clone();
        if revocation.expires_at != 0 {
            self.revocations_by_expiry
                .insert((revocation.expires_at, subject.clone()));
        }
        self.mesh.revocations.insert(subject, Arc::new(revocation));
    }

    pub(super) fn unrevoke(&mut self, command: &Unrevoke) -> Result<ApplyResult, Rejection> {
        let Some(existing) = self.mesh.revocations.remove(&command.subject) else {
            let message = format!(
                "{} is not revoked; list revocations with `maille ca revoked`",
                command.subject
            );
            return Err(Rejection::new(RejectionCode::NotFound, message));
        };
        self.revocations_by_expiry
            .remove(&(existing.expires_at, existing.subject.clone()));
        self.touch_mesh();
        Ok(ApplyResult::default())
    }

    /// Removes expired revocations. Expired certificates are rejected anyway.
    pub(super) fn expire_revocations(&mut self, now: i64) {
        for _ in 0..MAX_EXPIRIES_PER_ENTRY {
            match self.revocations_by_expiry.get_min().cloned() {
                Some((end, subject)) if end < now => {
                    self.mesh.revocations.remove(&subject);
                    self.revocations_by_expiry.remove(&(end, subject));
                    self.touch_mesh();
                }
                _ => return,
            }
        }
    }
}
