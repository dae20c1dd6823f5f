//! Drives one order from any of its states to the certificate (RFC 8555 §7.4).

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, ChallengeStatus, ChallengeType, Error, Identifier, NewOrder,
    Order, OrderStatus,
};
use tokio::time::{Instant, sleep};
use xds_api::backoff::Backoff;

use super::certificate::{signing_request, validate};
use super::error::{AttemptError, describe, problem_type};
use super::gateways::GatewayProxies;
use super::plan::CertificatePlan;
use super::renewal_info::certificate_id;
use super::store::AcmeStore;
use super::transport::Transport;
use controller_core::identity::now;
use controller_core::security::pki::P256Key;
use controller_model::security::acme::{AcmeCertificate, AcmeChallenge, AcmeOrder};

/// The delays between two polls of an order, unless the server asks for longer ones.
const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(3));
/// How long one attempt polls. A later one resumes the order, and other hostnames go first.
const POLL_TIMEOUT: Duration = Duration::from_secs(30);
/// The age in seconds at which an order that the server does not complete is abandoned.
const MAX_ORDER_AGE: i64 = 24 * 3600;
/// The age in seconds at which an order that is still `pending` counts as a failed validation.
/// ZeroSSL does not mark every failed one as `invalid`.
const MAX_PENDING_AGE: i64 = 600;
/// The 404 responses, about a minute of them, after which an order counts as lost.
const MAX_MISSING: u32 = 5;
/// Tokens have about 43 bytes.
const MAX_TOKEN_BYTES: usize = 512;
const VALIDATION_REMEDY: &str =
    "check that the hostname resolves to the gateways, and that port 80 is open";

/// One attempt to get a certificate.
pub(super) struct OrderAttempt<'a> {
    pub store: &'a AcmeStore,
    pub proxies: &'a GatewayProxies,
    pub plan: &'a CertificatePlan,
    /// The SPIFFE ID of the Gateway's proxies.
    pub identity: &'a str,
    pub transport: &'a Transport,
    pub account: Account,
    /// The 404 responses for the stored order since it was last found.
    pub misses: &'a AtomicU32,
}

impl OrderAttempt<'_> {
    /// Resumes the stored order or places one, and returns its certificate.
    pub(super) async fn run(&self) -> Result<AcmeCertificate, AttemptError> {
        let (mut order, stored) = match self.resume().await? {
            Some(resumed) => resumed,
            None => self.place().await?,
        };
        if order.state().status == OrderStatus::Pending {
            self.answer_challenge(&mut order).await?;
            // The polls follow the `Retry-After` of the order, and not that of its authorization.
            order.refresh().await?;
        }
        self.poll_while(&mut order, OrderStatus::Pending).await?;
        if order.state().status == OrderStatus::Pending {
            return Err(unfinished_validation(now() - stored.created_at));
        }
        if order.state().status == OrderStatus::Ready {
            let key = self.store.unseal(&self.plan.name(), &stored.key)?;
            let csr = signing_request(&self.plan.hostname, &key).map_err(AttemptError::internal)?;
            order.finalize_csr(&csr).await?;
        }
        self.poll_while(&mut order, OrderStatus::Processing).await?;
        if order.state().status == OrderStatus::Processing {
            let text = "the order is still `processing` at the ACME server";
            return Err(AttemptError::Interrupted(text.to_owned()));
        }
        if order.state().status == OrderStatus::Invalid {
            return Err(explain_invalid(&self.account, &mut order).await);
        }
        let pem = order.certificate().await?.unwrap_or_default();
        // The data key may have been rotated during the order.
        let owner = self.plan.name();
        let key = self
            .store
            .seal(&owner, &self.store.unseal(&owner, &stored.key)?)?;
        validate(self.plan, &pem, key, now())
    }

    /// Fetches the stored order. Returns `None` if it belongs to another account or is lost. After
    /// an edit, which may follow a repair, an order that is not validated is replaced too.
    async fn resume(&self) -> Result<Option<(Order, AcmeOrder)>, AttemptError> {
        let record = self.plan.record(&*self.store.read().await?);
        let is_edited = record
            .failure
            .is_some_and(|it| it.revision != self.plan.revision);
        let Some(stored) = record.order.filter(|it| {
            it.account == self.account.key_thumbprint() && now() - it.created_at < MAX_ORDER_AGE
        }) else {
            return Ok(None);
        };
        let fetched = self.account.order(stored.url.clone()).await;
        let result = match fetched.map_err(AttemptError::from) {
            Ok(mut order) => {
                let status = order.state().status;
                let is_unvalidated = matches!(status, OrderStatus::Pending | OrderStatus::Invalid);
                (!(is_edited && is_unvalidated)).then_some((order, stored))
            }
            Err(AttemptError::Rejected(_)) => None,
            Err(AttemptError::Missing(_)) if self.misses.fetch_add(1, Relaxed) >= MAX_MISSING => {
                None
            }
            Err(error) => return Err(error),
        };
        self.misses.store(0, Relaxed);
        Ok(result)
    }

    /// Places an order, and commits it with a new key.
    async fn place(&self) -> Result<(Order, AcmeOrder), AttemptError> {
        let key = P256Key::generate().map_err(AttemptError::internal)?;
        let key = self.store.seal(&self.plan.name(), &key)?;
        let identifiers = [Identifier::Dns(self.plan.hostname.clone())];
        let order = self.new_order(&identifiers).await?;
        let stored = AcmeOrder {
            url: order.url().to_owned(),
            account: self.account.key_thumbprint().to_owned(),
            key,
            created_at: now(),
            challenge: None,
        };
        let committed = Some(stored.clone());
        self.store
            .update(self.plan, |it| it.order = committed)
            .await?;
        Ok((order, stored))
    }

    /// Names the certificate that the order replaces (RFC 9773 §5), which exempts it from limits.
    /// Repeats the order without that if the server lacks the extension, or mishandles the name.
    async fn new_order(&self, identifiers: &[Identifier]) -> Result<Order, AttemptError> {
        let served = self.plan.record(&self.store.applied()).certificate;
        let served = served.filter(|it| it.directory == self.plan.issuer.directory);
        if let Some(replaced) = served.as_ref().and_then(certificate_id) {
            let request = NewOrder::new(identifiers).replaces(replaced);
            let result = self
                .account
                .new_order(&request)
                .await
                .map_err(AttemptError::from);
            if matches!(
                result,
                Ok(_) | Err(AttemptError::RateLimited(_) | AttemptError::BadNonce)
            ) {
                return result;
            }
        }
        Ok(self.account.new_order(&NewOrder::new(identifiers)).await?)
    }

    /// Gives the challenge to the gateways, and then asks the server to validate it. Does nothing
    /// if the server reuses an authorization, or has been asked before.
    async fn answer_challenge(&self, order: &mut Order) -> Result<(), AttemptError> {
        // An order for one hostname has one authorization.
        let mut authorizations = order.authorizations();
        let Some(mut authorization) = authorizations.next().await.transpose()? else {
            return Ok(());
        };
        if authorization.status != AuthorizationStatus::Pending {
            return Ok(());
        }
        let challenge = authorization.challenge(ChallengeType::Http01);
        let Some(mut challenge) = challenge.filter(|it| is_token(&it.token)) else {
            let text = "the ACME server offers no valid HTTP-01 challenge for this hostname";
            return Err(AttemptError::Rejected(text.to_owned()));
        };
        let answer = AcmeChallenge {
            token: challenge.token.clone(),
            key_authorization: challenge.key_authorization().as_str().to_owned(),
        };
        let committing = self.store.update(self.plan, |record| {
            if let Some(order) = &mut record.order {
                order.challenge = Some(answer);
            }
        });
        let index = committing.await?;
        if challenge.status == ChallengeStatus::Pending {
            self.proxies.await_ack(self.identity, index).await?;
            // A server that validates at once responds with the result.
            let result = challenge.set_ready().await;
            if matches!(&result, Err(Error::Api(problem)) if problem_type(problem).is_none()) {
                // Only the order's status tells whether such an error is final.
                return Ok(());
            }
            match result.map_err(AttemptError::from) {
                Err(AttemptError::Rejected(problem)) => return Err(failed_validation(&problem)),
                result => result?,
            }
        }
        Ok(())
    }

    /// Polls until the order has another status, or the next poll would exceed [`POLL_TIMEOUT`].
    async fn poll_while(&self, order: &mut Order, status: OrderStatus) -> Result<(), AttemptError> {
        let (started, mut backoff) = (Instant::now(), POLL_BACKOFF);
        while order.state().status == status {
            let asked = self
                .transport
                .retry_after()
                .map_or(0, |at| at.time().saturating_sub(now()));
            let asked = Duration::from_secs(u64::try_from(asked).unwrap_or(0));
            let delay = backoff.next_delay().max(asked);
            if started.elapsed().saturating_add(delay) > POLL_TIMEOUT {
                break;
            }
            sleep(delay).await;
            order.refresh().await?;
        }
        Ok(())
    }
}

/// Returns why an order is invalid. If the validation has failed, only the challenge has the cause.
async fn explain_invalid(account: &Account, order: &mut Order) -> AttemptError {
    if let Some(problem) = challenge_error(account, order.url()).await {
        return failed_validation(&problem);
    }
    let problem = order.state().error.as_ref().map(describe);
    AttemptError::Rejected(problem.unwrap_or_else(|| "the order has become invalid".to_owned()))
}

fn failed_validation(problem: &str) -> AttemptError {
    AttemptError::Rejected(format!("{problem}; {VALIDATION_REMEDY}"))
}

/// Returns the failure for an order that is still `pending` at an age in seconds.
fn unfinished_validation(age: i64) -> AttemptError {
    let text = format!("the order is still `pending` at the ACME server; {VALIDATION_REMEDY}");
    if age < MAX_PENDING_AGE {
        AttemptError::Interrupted(text)
    } else {
        AttemptError::Rejected(text)
    }
}

async fn challenge_error(account: &Account, order_url: &str) -> Option<String> {
    // Fetched again, because an `Order` caches its authorizations.
    let mut order = account.order(order_url.to_owned()).await.ok()?;
    let mut authorizations = order.authorizations();
    let authorization = authorizations.next().await?.ok()?;
    let mut challenges = authorization.challenges.iter();
    challenges.find_map(|it| it.error.as_ref().map(describe))
}

/// Returns whether a token has only the base64url alphabet (RFC 8555 §8.3).
fn is_token(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    (1..=MAX_TOKEN_BYTES).contains(&text.len()) && text.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_validation_that_never_finishes_counts_as_failed() {
        assert!(matches!(
            unfinished_validation(30),
            AttemptError::Interrupted(_)
        ));
        assert!(matches!(
            unfinished_validation(600),
            AttemptError::Rejected(_)
        ));
    }
}
