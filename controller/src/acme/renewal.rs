//! The task that keeps the certificate of one hostname current.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::sleep;
use tracing::{debug, info, warn};

use super::account;
use super::error::AttemptError;
use super::gateways::GatewayProxies;
use super::order::OrderAttempt;
use super::plan::CertificatePlan;
use super::renewal_info::{is_worth_following, next_poll, suggested_window};
use super::schedule::{next_attempt, record_failure, with_jitter};
use super::store::AcmeStore;
use super::transport::{RetryAfter, Transport};
use controller_core::identity::now;
use controller_model::security::acme::{AcmeCertificate, AcmeRecord};
use controller_xds::gateway_identity;

/// The orders of one Gateway that run at once. This stays below servers' limits on requests.
const MAX_CONCURRENT_ORDERS: usize = 4;
/// The immediate repetitions after a rejected nonce, besides those of the library.
const NONCE_RETRIES: usize = 3;
/// The shortest time between two attempts, which is also how often waiting ones poll.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The longest sleep in seconds. The wall clock can jump, as after a machine was suspended.
const MAX_SLEEP: i64 = 60;

/// The dependencies of all tasks.
#[derive(Debug)]
pub(super) struct RenewalContext {
    pub store: AcmeStore,
    pub proxies: GatewayProxies,
    pub issued: Counter,
    pub failures: Counter,
}

/// The locks that the tasks of one Gateway share. A slow server delays no other Gateway.
#[derive(Debug)]
pub(super) struct GatewayLocks {
    account: Mutex<()>,
    orders: Semaphore,
}

impl Default for GatewayLocks {
    fn default() -> Self {
        Self {
            account: Mutex::default(),
            orders: Semaphore::new(MAX_CONCURRENT_ORDERS),
        }
    }
}

/// The task of one plan. It may be cancelled at any point.
pub(super) struct Renewal {
    pub context: Arc<RenewalContext>,
    pub locks: Arc<GatewayLocks>,
    pub plan: Arc<CertificatePlan>,
    /// See [`OrderAttempt::misses`].
    pub misses: AtomicU32,
}

impl Renewal {
    /// Makes each attempt when it is due. Never returns.
    pub(super) async fn run(self) {
        let (store, plan) = (&self.context.store, &*self.plan);
        let mut poll_at = 0;
        loop {
            // At once if another leader has got the certificate, and else only after an interval,
            // so that a server that wants every certificate renewed causes no loop of orders.
            if poll_at <= now() {
                poll_at = self.follow_renewal_info().await;
            }
            let delay = match self.step().await {
                Ok(()) => next_attempt(plan, &plan.record(&store.applied())) - now(),
                Err(error) => {
                    debug!(hostname = plan.hostname, %error, "cannot commit the ACME state");
                    0
                }
            };
            let delay = Duration::from_secs(delay.clamp(0, MAX_SLEEP).unsigned_abs());
            sleep(delay.max(MIN_INTERVAL)).await;
        }
    }

    /// Moves the renewal into the server's window. Returns when to ask again.
    async fn follow_renewal_info(&self) -> i64 {
        let (store, plan) = (&self.context.store, &*self.plan);
        let record = store.read().await.map(|state| plan.record(&state));
        let Ok(record) = record else {
            return now();
        };
        let is_current =
            |it: &AcmeCertificate| it.directory == plan.issuer.directory && it.renew_at > now();
        let transport = Transport::new(plan);
        if let Some(certificate) = record.certificate.filter(is_current)
            && let Some((start, end)) = suggested_window(&transport, &certificate).await
            && is_worth_following(&certificate, (start, end))
        {
            let renew_at = rand::random_range(start..end);
            info!(
                hostname = plan.hostname,
                renew_at, "the ACME server suggests another time for the renewal"
            );
            let reschedule = |it: &mut AcmeRecord| {
                it.certificate
                    .iter_mut()
                    .for_each(|it| it.renew_at = renew_at)
            };
            if store.update(plan, reschedule).await.is_err() {
                return next_poll(Some(0), now());
            }
        }
        next_poll(transport.retry_after().map(RetryAfter::time), now())
    }

    /// Makes an attempt if one is due, and commits its result.
    async fn step(&self) -> Result<(), AttemptError> {
        let (store, plan) = (&self.context.store, &*self.plan);
        // The applied state of a new leader may lack its predecessor's certificate or backoff.
        let record = plan.record(&*store.read().await?);
        if next_attempt(plan, &record) > now() {
            return self.clear_outdated_failure().await;
        }
        let (gateway, hostname) = (&plan.gateway, plan.hostname.as_str());
        let transport = Transport::new(plan);
        match self.attempt(&transport).await {
            Ok(mut certificate) => {
                certificate.renew_at = with_jitter(certificate.renew_at, now(), rand::random());
                let not_after = certificate.not_after;
                let committing = store.update(plan, |record| {
                    record.certificate = Some(certificate);
                    (record.order, record.failure) = (None, None);
                });
                committing.await?;
                self.context.issued.inc();
                info!(%gateway, hostname, not_after, "received a certificate by ACME");
            }
            Err(error) => {
                if !matches!(error, AttemptError::Waiting(_)) {
                    self.context.failures.inc();
                    warn!(%gateway, hostname, failure = ?error.to_string(), "cannot get a certificate by ACME");
                }
                let retry_after = transport.retry_after();
                let committing = store.update(plan, |record| {
                    record_failure(record, plan, &error, retry_after, now());
                });
                committing.await?;
            }
        }
        Ok(())
    }

    /// Removes the failure and the order of another server, once the certificate's is back in use.
    async fn clear_outdated_failure(&self) -> Result<(), AttemptError> {
        let directory = &self.plan.issuer.directory;
        let is_current = |it: &AcmeCertificate| it.directory == *directory && it.renew_at > now();
        let committing = self.context.store.update(&self.plan, |record| {
            if record.certificate.as_ref().is_some_and(is_current) {
                (record.order, record.failure) = (None, None);
            }
        });
        committing.await.map(drop)
    }

    async fn attempt(&self, transport: &Transport) -> Result<AcmeCertificate, AttemptError> {
        let _permit = self.locks.orders.acquire().await;
        let identity = gateway_identity(self.context.store.applied().mesh(), &self.plan.gateway);
        self.context.proxies.check(&identity).await?;
        for _ in 0..NONCE_RETRIES {
            match self.order(transport, &identity).await {
                Err(AttemptError::BadNonce) => {}
                result => return result,
            }
        }
        self.order(transport, &identity).await
    }

    async fn order(
        &self,
        transport: &Transport,
        identity: &str,
    ) -> Result<AcmeCertificate, AttemptError> {
        let (store, plan) = (&self.context.store, &*self.plan);
        let lock = self.locks.account.lock().await;
        let account = account::open(store, plan, transport).await?;
        drop(lock);
        let attempt = OrderAttempt {
            store,
            proxies: &self.context.proxies,
            plan,
            identity,
            transport,
            account,
            misses: &self.misses,
        };
        attempt.run().await
    }
}
