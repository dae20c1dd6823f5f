//! Tests of certificate issuance, renewal and restarts against a fake controller.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::controllers::Controllers;
use crate::testing::{CallerIdentity, FakeController, TestCa, serve, stall_disk};
use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use parking_lot::Mutex;
use proxy_core::testing::{LogCapture, eventually};
use proxy_core::util::supervise::{TaskExits, Tasks, tasks};
use proxy_rules::snapshot::{Roots, Snapshot};
use proxy_rules::testing::{TRUST_DOMAIN, spiffe};
use rustls::pki_types::CertificateDer;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::watch;
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use tracing::Level;
use xds_api::join_token::JoinToken;
use xds_api::maille::v1::identity_server::{Identity as Service, IdentityServer};
use xds_api::maille::v1::{
    BundleRequest, BundleResponse, CertifyApplicationRequest, CertifyRequest, CertifyResponse,
    LapsedCertificate, SecretsRequest, SecretsResponse,
};

/// The controller's mesh index.
const ISSUED_AT: u64 = 5;

/// A fake identity service. It accepts an unused token, a valid certificate, or a signature by the
/// key of an expired one.
struct FakeIssuer {
    authority: Arc<TestCa>,
    id: String,
    used_tokens: Mutex<Vec<String>>,
    issued: AtomicUsize,
    expired_renewals: AtomicUsize,
    /// The error that renewals return, if any.
    renewal_error: Mutex<Option<Status>>,
    /// The error that all certificate requests return, if any.
    refusal: Mutex<Option<Status>>,
    /// Whether the next join fails because of a leader election.
    in_election: AtomicBool,
    /// The number of joins rejected for a used token.
    reused_tokens: AtomicUsize,
    /// The number of requests for the roots.
    bundle_requests: AtomicUsize,
    renew_in: AtomicI64,
    lifetime: AtomicI64,
}

impl FakeIssuer {
    fn check_renewal(&self) -> Result<(), Status> {
        let renewal_error = self.renewal_error.lock().clone();
        renewal_error.map_or(Ok(()), Err)
    }

    fn verify_expired(&self, csr: &[u8], expired: &LapsedCertificate) -> Result<(), Status> {
        self.check_renewal()?;
        let leaf = CertificateDer::from(&*expired.chain[0]);
        assert_eq!(spiffe_id_of(&leaf), Ok(&*self.id));
        let leaf = webpki::EndEntityCert::try_from(&leaf).unwrap();
        let algorithm = webpki::aws_lc_rs::ECDSA_P256_SHA256;
        let signed = xds_api::expired_renewal::message_to_sign(csr);
        leaf.verify_signature(algorithm, &signed, &expired.signature)
            .unwrap();
        self.expired_renewals.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }
}

#[tonic::async_trait]
impl Service for FakeIssuer {
    async fn bundle(
        &self,
        _request: Request<BundleRequest>,
    ) -> Result<Response<BundleResponse>, Status> {
        self.bundle_requests.fetch_add(1, Ordering::SeqCst);
        Ok(Response::new(BundleResponse {
            trust_domain: TRUST_DOMAIN.into(),
            roots: vec![Bytes::copy_from_slice(&self.authority.root)],
            cross_signed: Vec::new(),
            retired_roots: Vec::new(),
        }))
    }

    /// Only controllers call this RPC.
    async fn secrets(
        &self,
        _request: Request<SecretsRequest>,
    ) -> Result<Response<SecretsResponse>, Status> {
        Err(Status::permission_denied("not for sidecars"))
    }

    async fn certify_application(
        &self,
        _request: Request<CertifyApplicationRequest>,
    ) -> Result<Response<CertifyResponse>, Status> {
        Err(Status::unimplemented("these tests have no Workload API"))
    }

    async fn certify(
        &self,
        request: Request<CertifyRequest>,
    ) -> Result<Response<CertifyResponse>, Status> {
        self.refusal.lock().clone().map_or(Ok(()), Err)?;
        let caller = request.extensions().get::<CallerIdentity>().cloned();
        let caller = caller.and_then(|caller| caller.0);
        let request = request.into_inner();
        if !request.service_account_token.is_empty() {
            // The API server accepts only the current token.
            (request.service_account_token == "projected-2")
                .then_some(())
                .ok_or(Status::unauthenticated("the token has expired"))?;
        } else if let Some(expired) = &request.lapsed {
            assert_eq!(caller, None, "an expired certificate was presented");
            self.verify_expired(&request.csr, expired)?;
        } else if request.join_token.is_empty() {
            self.check_renewal()?;
            let is_known = caller.as_deref() == Some(&self.id);
            is_known
                .then_some(())
                .ok_or(Status::unauthenticated("who are you?"))?;
        } else if self.in_election.swap(false, Ordering::SeqCst) {
            return Err(Status::unavailable("there is no leader"));
        } else {
            let mut used = self.used_tokens.lock();
            if used.contains(&request.join_token) {
                self.reused_tokens.fetch_add(1, Ordering::SeqCst);
                return Err(Status::permission_denied("the token was used"));
            }
            used.push(request.join_token);
        }
        self.issued.fetch_add(1, Ordering::SeqCst);
        let now = unix_now();
        let lifetime = Duration::from_secs(3600);
        Ok(Response::new(CertifyResponse {
            spiffe_id: self.id.clone(),
            chain: vec![self.authority.sign(&request.csr, &self.id, lifetime)],
            roots: vec![Bytes::copy_from_slice(&self.authority.root)],
            not_before: now - 300,
            not_after: now + self.lifetime.load(Ordering::SeqCst),
            renew_at: now + self.renew_in.load(Ordering::SeqCst),
            server_time_millis: now * 1000,
            incarnation: 1,
            index: ISSUED_AT,
        }))
    }
}

fn unix_now() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    i64::try_from(now.as_secs()).unwrap()
}

/// A controller, and a data directory that survives restarts.
struct Fixture {
    issuer: Arc<FakeIssuer>,
    controller: FakeController,
    directory: tempfile::TempDir,
}

impl Fixture {
    async fn new() -> Self {
        let authority = Arc::new(TestCa::new());
        let issuer = Arc::new(FakeIssuer {
            authority: authority.clone(),
            id: spiffe("shop", "web"),
            used_tokens: Mutex::default(),
            issued: AtomicUsize::new(0),
            expired_renewals: AtomicUsize::new(0),
            renewal_error: Mutex::default(),
            refusal: Mutex::default(),
            in_election: AtomicBool::new(false),
            reused_tokens: AtomicUsize::new(0),
            bundle_requests: AtomicUsize::new(0),
            renew_in: AtomicI64::new(3000),
            lifetime: AtomicI64::new(3600),
        });
        let routes = Routes::new(IdentityServer::from_arc(issuer.clone()));
        Self {
            controller: serve(authority.controller(), routes).await,
            issuer,
            directory: tempfile::tempdir().unwrap(),
        }
    }

    fn token(&self) -> JoinToken {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest(&SHA256, &self.issuer.authority.root).as_ref());
        JoinToken {
            id: "t1".into(),
            secret: vec![1; 32],
            spiffe_id: self.issuer.id.clone(),
            controllers: vec![self.controller.address.to_string()],
            roots_sha256: vec![hash],
        }
    }

    fn settings(&self, join_token: Option<JoinToken>) -> IdentitySettings {
        IdentitySettings {
            controllers: Controllers::new(vec![self.controller.host_port()]),
            join_method: JoinMethod::Token(join_token),
            trust_domain: None,
            namespace: "shop".into(),
            service_account: None,
            workload: "shop/web-1".into(),
            directory: self.directory.path().to_owned(),
            jwt_file: None,
        }
    }

    fn start(&self, join_token: Option<JoinToken>) -> RunningIdentity {
        self.start_with(self.settings(join_token))
    }

    fn start_with(&self, settings: IdentitySettings) -> RunningIdentity {
        let (snapshots, receiver) = watch::channel(Arc::new(Snapshot::default()));
        let (tasks, exits) = tasks();
        let identity = start(settings, receiver, &tasks).unwrap();
        RunningIdentity {
            identity,
            snapshots,
            tasks,
            exits,
        }
    }

    fn issued(&self) -> usize {
        self.issuer.issued.load(Ordering::SeqCst)
    }
}

struct RunningIdentity {
    identity: Identity,
    snapshots: watch::Sender<Arc<Snapshot>>,
    tasks: Tasks,
    exits: TaskExits,
}

impl RunningIdentity {
    /// Returns the error with which the identity task exited.
    async fn failure(mut self) -> String {
        let exit = self.exits.next().await;
        exit.source.unwrap().to_string()
    }
}

#[tokio::test]
async fn token_obtains_a_certificate_that_survives_a_restart() {
    let fixture = Fixture::new().await;
    let mut started = fixture.start(Some(fixture.token()));
    let first = started.identity.wait_for_credentials().await;
    assert_eq!(&*first.identity, fixture.issuer.id);
    assert_eq!(first.roots.first(), Some(&fixture.issuer.authority.root));
    started.tasks.stop().await;

    let restarted = fixture.start(None);
    let stored = restarted.identity.current().unwrap();
    assert_eq!(stored.chain, first.chain);
    assert_eq!(fixture.issued(), 1);
}

#[tokio::test]
async fn failed_save_is_retried() {
    let fixture = Fixture::new().await;
    // This blocks the path of the temporary file.
    let obstacle = fixture.directory.path().join("identity.new");
    std::fs::create_dir(&obstacle).unwrap();
    let mut started = fixture.start(Some(fixture.token()));
    let first = started.identity.wait_for_credentials().await;
    let stored = IdentityStore::new(fixture.directory.path());
    assert!(stored.load().unwrap().is_none());
    std::fs::remove_dir(&obstacle).unwrap();
    let found = eventually("the certificate on disk", || stored.load().unwrap());
    assert_eq!(found.await.chain, first.chain);
}

#[tokio::test]
async fn stalled_disk_blocks_neither_the_certificate_nor_the_runtime() {
    let fixture = Fixture::new().await;
    let resume = stall_disk(fixture.directory.path().join("identity.new"));
    let mut started = fixture.start(Some(fixture.token()));
    let first = started.identity.wait_for_credentials().await;
    assert!(resume(), "the runtime thread waited for the disk");
    let stored = IdentityStore::new(fixture.directory.path());
    let found = eventually("the certificate on disk", || stored.load().unwrap());
    assert_eq!(found.await.chain, first.chain);
}

#[tokio::test]
async fn used_token_stops_the_proxy_with_the_controllers_error() {
    let fixture = Fixture::new().await;
    fixture
        .issuer
        .used_tokens
        .lock()
        .push(fixture.token().to_string());
    let failure = fixture.start(Some(fixture.token())).failure().await;
    assert!(
        failure.contains("rejected the join token `t1`: the token was used"),
        "{failure}"
    );
}

const OLD_LEVEL: &str = "the feature level is too old";

#[tokio::test]
async fn join_is_retried_after_a_failed_precondition() {
    let log = LogCapture::new(Level::WARN);
    let fixture = Fixture::new().await;
    *fixture.issuer.refusal.lock() = Some(Status::failed_precondition(OLD_LEVEL));
    let started = fixture.start(Some(fixture.token()));
    let is_retried = || (log.text().matches(OLD_LEVEL).count() >= 2).then_some(());
    eventually("two logged refusals", is_retried).await;
    *fixture.issuer.refusal.lock() = None;
    eventually("a certificate", || started.identity.current()).await;
}

#[tokio::test]
async fn certificate_stays_in_use_after_a_failed_precondition() {
    let log = LogCapture::new(Level::WARN);
    let fixture = Fixture::new().await;
    fixture.issuer.renew_in.store(0, Ordering::SeqCst);
    *fixture.issuer.renewal_error.lock() = Some(Status::failed_precondition(OLD_LEVEL));
    let started = fixture.start(Some(fixture.token()));
    let is_logged = || log.text().contains(OLD_LEVEL).then_some(());
    eventually("the logged refusal", is_logged).await;
    assert!(started.identity.current().is_some());
}

/// A token source that returns a preset token or error.
#[derive(Debug, Clone)]
struct FakeTokenSource(Arc<Mutex<Result<Option<JoinToken>, String>>>);

impl TokenSource for FakeTokenSource {
    fn read(&self) -> Result<Option<JoinToken>, Box<dyn std::error::Error + Send + Sync>> {
        Ok(self.0.lock().clone()?)
    }
}

#[tokio::test]
async fn token_source_reports_errors_and_accepts_a_later_token() {
    let fixture = Fixture::new().await;
    let used = JoinToken {
        secret: vec![9; 32],
        ..fixture.token()
    };
    fixture.issuer.used_tokens.lock().push(used.to_string());
    let source = FakeTokenSource(Arc::new(Mutex::new(Err("no right to read it".into()))));
    let started = fixture.start_with(IdentitySettings {
        join_method: JoinMethod::Source(Box::new(source.clone())),
        ..fixture.settings(None)
    });
    let mut last_error = started.identity.last_error();
    let mut wait = async |text: &str| {
        let reported = last_error.wait_for(|reported| {
            reported
                .as_ref()
                .is_some_and(|reported| reported.contains(text))
        });
        let reported = tokio::time::timeout(Duration::from_secs(20), reported).await;
        assert!(reported.is_ok(), "{text:?} was never reported");
    };
    wait("no right to read it").await;
    *source.0.lock() = Ok(None);
    wait("no join token; create a token with").await;
    *source.0.lock() = Ok(Some(used));
    wait("the token was used").await;
    let other = JoinToken {
        spiffe_id: spiffe("bank", "web"),
        ..fixture.token()
    };
    *source.0.lock() = Ok(Some(other));
    wait("the join token is for spiffe://mesh.test/ns/bank/sa/web").await;
    *source.0.lock() = Ok(Some(fixture.token()));
    let mut identity = started.identity.clone();
    assert_eq!(
        &*identity.wait_for_credentials().await.identity,
        fixture.issuer.id
    );
    assert_eq!(*identity.last_error().borrow(), None);
}

#[tokio::test]
async fn new_token_is_used_while_the_old_one_is_still_retried() {
    let fixture = Fixture::new().await;
    let old = JoinToken {
        roots_sha256: vec![[0; 32]],
        ..fixture.token()
    };
    let source = FakeTokenSource(Arc::new(Mutex::new(Ok(Some(old)))));
    let unreachable = "127.0.0.1:1".parse().unwrap();
    let mut started = fixture.start_with(IdentitySettings {
        controllers: Controllers::new(vec![fixture.controller.host_port(), unreachable]),
        join_method: JoinMethod::Source(Box::new(source.clone())),
        ..fixture.settings(None)
    });
    let tried = || (fixture.issuer.bundle_requests.load(Ordering::SeqCst) > 0).then_some(());
    eventually("an attempt with the old token", tried).await;
    *source.0.lock() = Ok(Some(fixture.token()));
    let joined = tokio::time::timeout(
        Duration::from_secs(20),
        started.identity.wait_for_credentials(),
    )
    .await;
    assert!(joined.is_ok(), "the old token is still in use");
}

#[tokio::test]
async fn pod_rereads_its_mounted_files_on_each_attempt() {
    let fixture = Fixture::new().await;
    let mounted = tempfile::tempdir().unwrap();
    let (token, roots) = (mounted.path().join("token"), mounted.path().join("roots"));
    let pod = PodIdentity {
        identity: fixture.issuer.id.clone(),
        token: token.clone(),
        roots: roots.clone(),
    };
    let settings = || IdentitySettings {
        join_method: JoinMethod::Pod(pod.clone()),
        trust_domain: Some(TRUST_DOMAIN.into()),
        ..fixture.settings(None)
    };
    let mut started = fixture.start_with(settings());
    let mut last_error = started.identity.last_error();
    let mut wait = async |text: &str| {
        let reported = last_error.wait_for(|reported| {
            reported
                .as_ref()
                .is_some_and(|reported| reported.contains(text))
        });
        let reported = tokio::time::timeout(Duration::from_secs(20), reported).await;
        assert!(reported.is_ok(), "{text:?} was never reported");
    };
    wait("cannot read").await;
    std::fs::write(&token, "projected-1\n").unwrap();
    std::fs::write(&roots, "").unwrap();
    wait("contains no certificate").await;
    let root = xds_api::runtime::pem::certificate(&fixture.issuer.authority.root);
    std::fs::write(&roots, root).unwrap();
    wait("the token has expired").await;
    std::fs::write(&token, "projected-2").unwrap();
    let first = started.identity.wait_for_credentials().await;
    assert_eq!(&*first.identity, fixture.issuer.id);
    started.tasks.stop().await;

    // The container restarts with the same volume while no controller is reachable.
    let mut later = settings();
    later.controllers = Controllers::new(vec!["127.0.0.1:1".parse().unwrap()]);
    let restarted = fixture.start_with(later);
    assert_eq!(restarted.identity.current().unwrap().chain, first.chain);
}

#[tokio::test]
async fn pod_falls_back_to_its_token_if_renewal_is_unauthenticated() {
    let fixture = Fixture::new().await;
    let mounted = tempfile::tempdir().unwrap();
    let pod = PodIdentity {
        identity: fixture.issuer.id.clone(),
        token: mounted.path().join("token"),
        roots: mounted.path().join("roots"),
    };
    std::fs::write(&pod.token, "projected-2").unwrap();
    let root = xds_api::runtime::pem::certificate(&fixture.issuer.authority.root);
    std::fs::write(&pod.roots, root).unwrap();
    fixture.issuer.renew_in.store(0, Ordering::SeqCst);
    let renewal_error = Status::unauthenticated("its pod is gone");
    *fixture.issuer.renewal_error.lock() = Some(renewal_error);
    let mut started = fixture.start_with(IdentitySettings {
        join_method: JoinMethod::Pod(pod),
        trust_domain: Some(TRUST_DOMAIN.into()),
        ..fixture.settings(None)
    });
    started.identity.wait_for_credentials().await;
    fixture.issuer.renew_in.store(3000, Ordering::SeqCst);
    eventually("another certificate", || {
        let current = started.identity.current()?;
        (current.renew_at > unix_now() + 1000).then_some(())
    })
    .await;
}

#[tokio::test]
async fn root_hash_mismatch_stops_the_proxy() {
    let fixture = Fixture::new().await;
    let mut token = fixture.token();
    token.roots_sha256 = vec![[0; 32]];
    let failure = fixture.start(Some(token)).failure().await;
    assert!(
        failure.contains("matches the hash in the join token"),
        "{failure}"
    );
    assert_eq!(fixture.issued(), 0);
}

#[tokio::test]
async fn due_certificate_is_renewed_with_a_new_key() {
    let fixture = Fixture::new().await;
    fixture.issuer.renew_in.store(0, Ordering::SeqCst);
    let mut started = fixture.start(Some(fixture.token()));
    let first = started.identity.wait_for_credentials().await;
    fixture.issuer.renew_in.store(3000, Ordering::SeqCst);
    let renewed = eventually("a renewal", || {
        let current = started.identity.current()?;
        (current.renew_at > unix_now() + 1000).then_some(current)
    });
    let renewed = renewed.await;
    assert_ne!(renewed.chain, first.chain);
    assert!(fixture.issued() >= 2);
    assert_eq!(fixture.issuer.used_tokens.lock().len(), 1);
}

#[tokio::test]
async fn renewal_is_throttled_if_the_clock_is_ahead() {
    let fixture = Fixture::new().await;
    fixture.issuer.renew_in.store(0, Ordering::SeqCst);
    let _started = fixture.start(Some(fixture.token()));
    let many = eventually("many certificates", || {
        (fixture.issued() > 10).then_some(())
    });
    let many = tokio::time::timeout(Duration::from_secs(1), many).await;
    assert!(many.is_err(), "{} were issued", fixture.issued());
}

/// Returns a fixture whose stored certificate has expired, as after a long suspend.
async fn with_expired_certificate() -> Fixture {
    let fixture = Fixture::new().await;
    fixture.issuer.renew_in.store(0, Ordering::SeqCst);
    fixture.issuer.lifetime.store(0, Ordering::SeqCst);
    let mut started = fixture.start(Some(fixture.token()));
    started.identity.wait_for_credentials().await;
    started.tasks.stop().await;
    fixture.issuer.renew_in.store(3000, Ordering::SeqCst);
    fixture.issuer.lifetime.store(3600, Ordering::SeqCst);
    fixture.issuer.expired_renewals.store(0, Ordering::SeqCst);
    fixture
}

#[tokio::test]
async fn expired_certificate_is_renewed_without_a_valid_token() {
    for keeps_its_token in [false, true] {
        let fixture = with_expired_certificate().await;
        let mut restarted = fixture.start(keeps_its_token.then(|| fixture.token()));
        assert!(restarted.identity.current().is_none());
        let renewed = restarted.identity.wait_for_credentials().await;
        assert!(renewed.not_after > unix_now());
        assert_eq!(fixture.issuer.expired_renewals.load(Ordering::SeqCst), 1);
    }
}

#[tokio::test]
async fn used_token_is_not_fatal_while_renewal_may_succeed() {
    let fixture = with_expired_certificate().await;
    let renewal_error = Status::unavailable("this controller is starting");
    *fixture.issuer.renewal_error.lock() = Some(renewal_error);
    let mut started = fixture.start(Some(fixture.token()));
    let reused_tokens = || (fixture.issuer.reused_tokens.load(Ordering::SeqCst) > 0).then_some(());
    eventually("an attempt with the token", reused_tokens).await;
    *fixture.issuer.renewal_error.lock() = None;
    let renewed = tokio::time::timeout(
        Duration::from_secs(20),
        started.identity.wait_for_credentials(),
    )
    .await;
    assert!(renewed.is_ok(), "renewal was abandoned");
}

#[tokio::test]
async fn expired_certificate_is_renewed_if_joining_keeps_failing() {
    let fixture = with_expired_certificate().await;
    let renewal_error = Status::unavailable("this controller is starting");
    *fixture.issuer.renewal_error.lock() = Some(renewal_error);
    // The token predates the root, and one controller is unreachable, so the join never fails
    // permanently.
    let token = JoinToken {
        roots_sha256: vec![[0; 32]],
        ..fixture.token()
    };
    let unreachable = "127.0.0.1:1".parse().unwrap();
    let before = fixture.issuer.bundle_requests.load(Ordering::SeqCst);
    let mut started = fixture.start_with(IdentitySettings {
        controllers: Controllers::new(vec![fixture.controller.host_port(), unreachable]),
        ..fixture.settings(Some(token))
    });
    let tried = || (fixture.issuer.bundle_requests.load(Ordering::SeqCst) > before).then_some(());
    eventually("an attempt with the token", tried).await;
    *fixture.issuer.renewal_error.lock() = None;
    let renewed = tokio::time::timeout(
        Duration::from_secs(20),
        started.identity.wait_for_credentials(),
    )
    .await;
    assert!(renewed.is_ok(), "only the join is retried");
}

#[tokio::test]
async fn renewal_resumes_after_a_rejection_clears() {
    let fixture = with_expired_certificate().await;
    let renewal_error = Status::permission_denied("it was revoked");
    *fixture.issuer.renewal_error.lock() = Some(renewal_error);
    // Each token predates the root, and one controller is unreachable.
    let old = |number: usize| JoinToken {
        id: format!("old-{number}"),
        roots_sha256: vec![[0; 32]],
        ..fixture.token()
    };
    let source = FakeTokenSource(Arc::new(Mutex::new(Ok(Some(old(0))))));
    let unreachable = "127.0.0.1:1".parse().unwrap();
    let before = fixture.issuer.bundle_requests.load(Ordering::SeqCst);
    let started = fixture.start_with(IdentitySettings {
        controllers: Controllers::new(vec![fixture.controller.host_port(), unreachable]),
        join_method: JoinMethod::Source(Box::new(source.clone())),
        ..fixture.settings(None)
    });
    let tried = || (fixture.issuer.bundle_requests.load(Ordering::SeqCst) > before).then_some(());
    eventually("an attempt with the token", tried).await;
    *fixture.issuer.renewal_error.lock() = None;
    // A new token skips the one-minute wait after a rejection.
    let mut numbers = 1..;
    eventually("a renewal", || {
        *source.0.lock() = Ok(numbers.next().map(old));
        started.identity.current()
    })
    .await;
}

#[tokio::test]
async fn rejoin_during_an_election_is_retried_promptly() {
    let fixture = with_expired_certificate().await;
    let renewal_error = Status::permission_denied("it was revoked");
    *fixture.issuer.renewal_error.lock() = Some(renewal_error);
    fixture.issuer.in_election.store(true, Ordering::SeqCst);
    let token = JoinToken {
        secret: vec![2; 32],
        ..fixture.token()
    };
    let mut started = fixture.start(Some(token));
    let joined = tokio::time::timeout(
        Duration::from_secs(20),
        started.identity.wait_for_credentials(),
    )
    .await;
    assert!(joined.is_ok(), "the join was not retried");
}

#[tokio::test]
async fn rejected_renewal_is_reported_and_a_new_token_is_accepted() {
    let fixture = with_expired_certificate().await;
    let renewal_error = Status::permission_denied("it was revoked: stolen");
    *fixture.issuer.renewal_error.lock() = Some(renewal_error);
    let started = fixture.start(None);
    let mut last_error = started.identity.last_error();
    let reported = last_error.wait_for(|reported| {
        reported
            .as_ref()
            .is_some_and(|reported| reported.contains("stolen"))
    });
    let reported = tokio::time::timeout(Duration::from_secs(20), reported).await;
    assert!(reported.is_ok(), "the rejection was never reported");
    assert!(started.identity.current().is_none());
    started.tasks.stop().await;

    let failure = fixture.start(Some(fixture.token())).failure().await;
    assert!(failure.contains("the token was used"), "{failure}");
    let token = JoinToken {
        secret: vec![2; 32],
        ..fixture.token()
    };
    let mut joined = fixture.start(Some(token));
    assert!(joined.identity.wait_for_credentials().await.not_after > unix_now());
}

fn snapshot_with_roots(index: u64, roots: &[&CertificateDer<'_>]) -> Arc<Snapshot> {
    let mut snapshot = Snapshot {
        incarnation: 1,
        index,
        ..Snapshot::default()
    };
    let roots = Roots {
        names: proxy_rules::snapshot::DomainNames::default(),
        peered: Default::default(),
        trust_domain: TRUST_DOMAIN.into(),
        certificates: roots.iter().map(|root| root.to_vec()).collect(),
        revoked: Arc::default(),
    };
    snapshot.roots.insert(TRUST_DOMAIN.into(), roots.into());
    snapshot.into()
}

#[tokio::test]
async fn older_snapshot_does_not_replace_a_certificates_roots() {
    let fixture = Fixture::new().await;
    let mut started = fixture.start(Some(fixture.token()));
    let stored = snapshot_with_roots(ISSUED_AT - 1, &[&TestCa::new().root]);
    started.snapshots.send_replace(stored);
    let first = started.identity.wait_for_credentials().await;
    assert_eq!(
        first.roots,
        std::slice::from_ref(&fixture.issuer.authority.root)
    );
}

#[tokio::test]
async fn new_roots_do_not_wait_for_a_stalled_renewal() {
    let fixture = Fixture::new().await;
    fixture.issuer.renew_in.store(0, Ordering::SeqCst);
    let renewal_error = Status::unavailable("there is no quorum");
    *fixture.issuer.renewal_error.lock() = Some(renewal_error);
    let mut started = fixture.start(Some(fixture.token()));
    started.identity.wait_for_credentials().await;
    let (old, new) = (fixture.issuer.authority.root.clone(), TestCa::new().root);
    let roots = snapshot_with_roots(ISSUED_AT + 1, &[&old, &new]);
    started.snapshots.send_replace(roots);
    eventually("both roots", || {
        let current = started.identity.current()?;
        (current.roots.len() == 2).then_some(())
    })
    .await;
    assert_eq!(fixture.issued(), 1);
}

#[tokio::test]
async fn new_roots_are_installed_and_stored() {
    let fixture = Fixture::new().await;
    let mut started = fixture.start(Some(fixture.token()));
    started.identity.wait_for_credentials().await;
    let old = fixture.issuer.authority.root.clone();
    let new = TestCa::new().root;
    let roots = snapshot_with_roots(ISSUED_AT + 1, &[&new, &old]);
    started.snapshots.send_replace(roots);
    let changed = eventually("the new roots", || {
        started
            .identity
            .current()
            .filter(|current| current.roots.len() == 2)
    });
    assert_eq!(changed.await.roots, [new.clone(), old.clone()]);
    started.tasks.stop().await;
    assert_eq!(
        fixture.start(None).identity.current().unwrap().roots,
        [new, old]
    );
}

#[tokio::test]
async fn invalid_settings_are_rejected_at_startup() {
    let fixture = Fixture::new().await;
    let check = |settings: IdentitySettings, expected: &str| {
        let (_sender, receiver) = watch::channel(Arc::new(Snapshot::default()));
        let error = start(settings, receiver, &tasks().0)
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
    };
    check(fixture.settings(None), "no join token; create a token with");
    let other_namespace = IdentitySettings {
        namespace: "bank".into(),
        ..fixture.settings(Some(fixture.token()))
    };
    check(
        other_namespace,
        "the join token is for spiffe://mesh.test/ns/shop/sa/web",
    );
    let other_account = IdentitySettings {
        service_account: Some("api".into()),
        ..fixture.settings(Some(fixture.token()))
    };
    check(
        other_account,
        "the configuration requires spiffe://<trust domain>/ns/shop/sa/api",
    );
    let other_domain = IdentitySettings {
        trust_domain: Some("else.test".into()),
        ..fixture.settings(Some(fixture.token()))
    };
    check(
        other_domain,
        "the configuration requires trust domain else.test",
    );
}

#[test]
fn the_key_is_never_printed() {
    let key = PrivateKey::generate().unwrap();
    assert_eq!(format!("{key:?}"), "PrivateKey(…)");
    let credentials = TestCa::new().credentials(&spiffe("shop", "web"));
    assert!(format!("{credentials:?}").starts_with("Credentials { identity: "));
    assert!(!format!("{credentials:?}").contains("key"));
}

/// The golden file of format version 1 must stay readable while that version is supported.
#[test]
fn the_stored_identity_of_a_released_version_can_be_read() {
    let golden = include_bytes!("golden/identity.v1");
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("identity"), golden).unwrap();
    let loaded = IdentityStore::new(directory.path())
        .load()
        .unwrap()
        .unwrap();
    assert_eq!(&*loaded.identity, spiffe("shop", "web"));
    assert_eq!((loaded.chain.len(), loaded.roots.len()), (1, 1));
    let restarted = tempfile::tempdir().unwrap();
    IdentityStore::new(restarted.path()).save(&loaded).unwrap();
    let written = std::fs::read(restarted.path().join("identity")).unwrap();
    assert_eq!(written, golden, "the format changed; give it a new version");
}

#[test]
fn the_application_identity_of_each_release_can_be_read() {
    let mut directories = proxy_core::testing::released_data_directories("sidecar");
    directories.retain(|it| it.join("application-identity").exists());
    assert!(!directories.is_empty());
    for directory in directories {
        let loaded = IdentityStore::for_application(&directory).load().unwrap();
        assert!(loaded.unwrap().identity.ends_with("/ns/shop/sa/web"));
    }
}
