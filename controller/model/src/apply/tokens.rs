//! Join token commands: create, consume, revoke and expire.

use std::sync::Arc;

use crate::{
    ApplyResult, IssuanceRecord, Rejection, RejectionCode, State, TokenPurpose, TokenRecord,
    command::{RevokeToken, UseToken},
    limits::{MAX_EXPIRIES_PER_ENTRY, MAX_TOKENS},
};

impl State {
    pub(super) fn create_token(
        &mut self,
        token: &TokenRecord,
        author: &str,
    ) -> Result<ApplyResult, Rejection> {
        if self.tokens.contains_key(&token.id) {
            return Err(Rejection::new(
                RejectionCode::Conflict,
                format!("token {} already exists", token.id),
            ));
        }
        if self.tokens.len() >= MAX_TOKENS {
            let message = format!(
                "the limit of {MAX_TOKENS} tokens is reached; revoke some, or wait until they expire"
            );
            return Err(Rejection::new(RejectionCode::Exhausted, message));
        }
        let is_complete = !token.id.is_empty() && token.secret_sha256.len() == 32;
        let has_valid_grant = match token.purpose() {
            TokenPurpose::Workload => !token.spiffe_id.is_empty(),
            TokenPurpose::Controller | TokenPurpose::Peering => token.spiffe_id.is_empty(),
            TokenPurpose::Unspecified => false,
        };
        if !is_complete || !has_valid_grant || token.expires_at <= self.time_seconds() {
            let message = "a token needs an ID, the SHA-256 of its secret, a purpose with its grant, and an expiry time in the future";
            return Err(Rejection::new(RejectionCode::Invalid, message));
        }
        let token = TokenRecord {
            used_at: 0,
            used_by: String::new(),
            author: author.to_owned(),
            ..token.clone()
        };
        self.tokens_by_expiry
            .insert((token.retained_until(), token.id.clone()));
        self.tokens.insert(token.id.clone(), Arc::new(token));
        Ok(ApplyResult::default())
    }

    pub(super) fn use_token_once(&mut self, command: &UseToken) -> Result<ApplyResult, Rejection> {
        self.use_token(&command.id, TokenPurpose::Controller, &command.used_by)?;
        Ok(ApplyResult::default())
    }

    /// Consumes a single-use token, or counts a host of a reusable one. Returns the token's
    /// previous state.
    pub(super) fn use_workload_token(
        &mut self,
        id: &str,
        certificate: &IssuanceRecord,
    ) -> Result<Arc<TokenRecord>, Rejection> {
        let reusable = self.tokens.get(id).filter(|token| token.is_reusable());
        let Some(token) = reusable.cloned() else {
            return self.use_token(id, TokenPurpose::Workload, &certificate.serial);
        };
        self.check_expiry(&token)?;
        if self.is_repeated_join(id, certificate) {
            return Ok(token);
        }
        if token.joined >= token.max_hosts() {
            let message = format!(
                "token {id} has admitted its limit of {} hosts; create a new one with `maille token create`",
                token.max_hosts()
            );
            return Err(Rejection::new(RejectionCode::TokenUsed, message));
        }
        let counted = TokenRecord {
            joined: token.joined + 1,
            ..TokenRecord::clone(&token)
        };
        self.tokens.insert(id.to_owned(), Arc::new(counted));
        Ok(token)
    }

    fn check_expiry(&self, token: &TokenRecord) -> Result<(), Rejection> {
        if token.expires_at > self.time_seconds() {
            return Ok(());
        }
        let id = &token.id;
        let message =
            format!("token {id} has expired; create a new one with `maille token create`");
        Err(Rejection::new(RejectionCode::TokenExpired, message))
    }

    /// Consumes a token and returns its previous state.
    pub(super) fn use_token(
        &mut self,
        id: &str,
        purpose: TokenPurpose,
        used_by: &str,
    ) -> Result<Arc<TokenRecord>, Rejection> {
        let found = self
            .tokens
            .get(id)
            .filter(|token| token.purpose() == purpose);
        let Some(token) = found.cloned() else {
            let message = format!(
                "unknown token {id}: it was revoked, or belongs to another cluster; create a new one with `maille token create`"
            );
            return Err(Rejection::new(RejectionCode::NotFound, message));
        };
        if token.used_at != 0 {
            let message = format!(
                "token {id} was already used by {}, and is single-use; create a new one with `maille token create`",
                token.used_by
            );
            return Err(Rejection::new(RejectionCode::TokenUsed, message));
        }
        self.check_expiry(&token)?;
        // A clock that stands at 0 must not make a used token look unused.
        let used_at = self.time_seconds().max(1);
        let used = TokenRecord {
            used_at,
            used_by: used_by.to_owned(),
            ..TokenRecord::clone(&token)
        };
        self.tokens.insert(id.to_owned(), Arc::new(used));
        Ok(token)
    }

    pub(super) fn revoke_token(&mut self, command: &RevokeToken) -> Result<ApplyResult, Rejection> {
        let Some(token) = self.tokens.remove(&command.id) else {
            let message = format!(
                "there is no token {}; list tokens with `maille token list`",
                command.id
            );
            return Err(Rejection::new(RejectionCode::NotFound, message));
        };
        self.tokens_by_expiry
            .remove(&(token.retained_until(), token.id.clone()));
        Ok(ApplyResult::default())
    }

    pub(super) fn expire_tokens(&mut self, now: i64) {
        for _ in 0..MAX_EXPIRIES_PER_ENTRY {
            match self.tokens_by_expiry.get_min().cloned() {
                Some((end, id)) if end < now => {
                    self.tokens_by_expiry.remove(&(end, id.clone()));
                    self.tokens.remove(&id);
                }
                _ => return,
            }
        }
    }
}
