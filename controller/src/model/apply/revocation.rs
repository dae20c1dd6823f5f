//! Certificates and identities are refused from one entry of the log on, until they are taken back or have ended anyway.

use std::sync::Arc;

use crate::model::{
    Applied, Refusal, RefusalCode, Revocation, State,
    command::Unrevoke,
    limits::{EXPIRIES_PER_ENTRY, REASON_BYTES, REVOCATIONS},
};

impl State {
    /// Said again it changes nothing; with another reason or end it takes the place of what was said. Of an administrator it always does, for it is about
    /// the certificates until now.
    pub(super) fn revoke(&mut self, wanted: &Revocation, author: &str) -> Result<Applied, Refusal> {
        self.check_revocation(wanted)?;
        let known = self.mesh.revocations.get(&wanted.subject).cloned();
        let is_said = |known: &Arc<Revocation>| {
            known.reason == wanted.reason && known.ends_at == wanted.ends_at
        };
        if !wanted.is_administrator() && known.as_ref().is_some_and(is_said) {
            return Ok(Applied::default());
        }
        match known {
            Some(known) => {
                self.revocations_by_end
                    .remove(&(known.ends_at, known.subject.clone()));
            }
            None if self.mesh.revocations.len() >= REVOCATIONS => {
                let message = format!(
                    "the limit of {REVOCATIONS} revocations is reached; revoke an identity instead of its individual certificates, or remove revocations with `maille ca unrevoke`"
                );
                return Err(Refusal::new(RefusalCode::Exhausted, message));
            }
            // It has no connections in the mesh that would have to end.
            None if wanted.is_administrator() => {}
            None => self.mesh.revoked_at = self.log_index,
        }
        self.put_revocation(Revocation {
            author: author.to_owned(),
            revoked_at: self.time_seconds(),
            ..wanted.clone()
        });
        self.touch_mesh();
        Ok(Applied::default())
    }

    fn check_revocation(&self, wanted: &Revocation) -> Result<(), Refusal> {
        let invalid = |message: String| Err(Refusal::new(RefusalCode::Invalid, message));
        let digest = |text: &str| {
            let lower = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
            text.len() == 64 && text.bytes().all(lower)
        };
        let whole = match wanted.is_certificate() {
            true => digest(&wanted.subject) && wanted.ends_at != 0,
            false => wanted.subject.starts_with("spiffe://"),
        };
        if !whole || !wanted.spiffe_id.starts_with("spiffe://") {
            return invalid("a revocation needs either a SPIFFE ID, or a certificate's SHA-256 fingerprint, identity and expiry time".to_owned());
        }
        if wanted.ends_at != 0 && wanted.ends_at < self.time_seconds() {
            return invalid(format!("{} has already expired", wanted.subject));
        }
        if wanted.reason.trim().is_empty() || wanted.reason.len() > REASON_BYTES {
            return invalid(format!(
                "a revocation needs a reason of at most {REASON_BYTES} bytes"
            ));
        }
        Ok(())
    }

    /// Puts an entry and remembers its end.
    pub(in crate::model) fn put_revocation(&mut self, revocation: Revocation) {
        let subject = revocation.subject.clone();
        if revocation.ends_at != 0 {
            self.revocations_by_end
                .insert((revocation.ends_at, subject.clone()));
        }
        self.mesh.revocations.insert(subject, Arc::new(revocation));
    }

    pub(super) fn unrevoke(&mut self, command: &Unrevoke) -> Result<Applied, Refusal> {
        let Some(known) = self.mesh.revocations.remove(&command.subject) else {
            let message = format!(
                "{} is not revoked; list revocations with `maille ca revoked`",
                command.subject
            );
            return Err(Refusal::new(RefusalCode::NotFound, message));
        };
        self.revocations_by_end
            .remove(&(known.ends_at, known.subject.clone()));
        self.touch_mesh();
        Ok(Applied::default())
    }

    /// What has ended is refused without us.
    pub(super) fn expire_revocations(&mut self, now: i64) {
        for _ in 0..EXPIRIES_PER_ENTRY {
            match self.revocations_by_end.get_min().cloned() {
                Some((end, subject)) if end < now => {
                    self.mesh.revocations.remove(&subject);
                    self.revocations_by_end.remove(&(end, subject));
                    self.touch_mesh();
                }
                _ => return,
            }
        }
    }
}
