//! The whole way to a certificate against a fake controller, and what a restart keeps.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::control_plane::Controllers;
use crate::fakes::{
    Authority, Caller, Controller, TRUST_DOMAIN, eventually, serve, spiffe, stand_still,
};
use crate::snapshot::{Roots, Snapshot};
use crate::supervise::{Endings, Tasks, tasks};
use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use rustls::pki_types::CertificateDer;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::watch;
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use xds_api::join_token::JoinToken;
use xds_api::maille::v1::identity_server::{Identity as Service, IdentityServer};
use xds_api::maille::v1::{
    BundleRequest, BundleResponse, CertifyRequest, CertifyResponse, LapsedCertificate,
    SecretsRequest, SecretsResponse,
};

/// The mesh index that the controller is at.
const ISSUED_AT: u64 = 5;

/// Issues to whoever shows the unused token or a certificate, or has the key of one that has ended.
struct Fake {
    authority: Arc<Authority>,
    id: String,
    used: Mutex<Vec<String>>,
    issued: AtomicUsize,
    /// How many of them to somebody whose certificate had ended.
    to_lapsed: AtomicUsize,
    /// What whoever renews gets instead.
    refusal: Mutex<Option<Status>>,
    /// Whether the next who joins comes during an election.
    elects: AtomicBool,
    /// How many came with a token that had been used.
    turned_away: AtomicUsize,
    /// How often somebody who has a token has asked for the roots.
    told_roots: AtomicUsize,
    renew_in: AtomicI64,
    lasts: AtomicI64,
}

impl Fake {
    fn renews(&self) -> Result<(), Status> {
        let refusal = self.refusal.lock().unwrap().clone();
        refusal.map_or(Ok(()), Err)
    }

    fn lapsed(&self, csr: &[u8], lapsed: &LapsedCertificate) -> Result<(), Status> {
        self.renews()?;
        let leaf = CertificateDer::from(&*lapsed.chain[0]);
        assert_eq!(identity_of(&leaf), Ok(&*self.id));
        let leaf = webpki::EndEntityCert::try_from(&leaf).unwrap();
        let algorithm = webpki::aws_lc_rs::ECDSA_P256_SHA256;
        let signed = xds_api::lapsed::signed(csr);
        leaf.verify_signature(algorithm, &signed, &lapsed.signature)
            .unwrap();
        self.to_lapsed.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }
}

#[tonic::async_trait]
impl Service for Fake {
    async fn bundle(
        &self,
        _request: Request<BundleRequest>,
    ) -> Result<Response<BundleResponse>, Status> {
        self.told_roots.fetch_add(1, Ordering::SeqCst);
        Ok(Response::new(BundleResponse {
            trust_domain: TRUST_DOMAIN.into(),
            roots: vec![Bytes::copy_from_slice(&self.authority.root)],
        }))
    }

    /// A controller's business: no sidecar asks for it.
    async fn secrets(
        &self,
        _request: Request<SecretsRequest>,
    ) -> Result<Response<SecretsResponse>, Status> {
        Err(Status::permission_denied("not for sidecars"))
    }

    async fn certify(
        &self,
        request: Request<CertifyRequest>,
    ) -> Result<Response<CertifyResponse>, Status> {
        let caller = request.extensions().get::<Caller>().cloned();
        let caller = caller.and_then(|caller| caller.0);
        let request = request.into_inner();
        if !request.service_account_token.is_empty() {
            // As an API server knows it while it lives.
            (request.service_account_token == "projected-2")
                .then_some(())
                .ok_or(Status::unauthenticated("the token has expired"))?;
        } else if let Some(lapsed) = &request.lapsed {
            assert_eq!(caller, None, "a certificate that has ended is shown");
            self.lapsed(&request.csr, lapsed)?;
        } else if request.join_token.is_empty() {
            self.renews()?;
            let known = caller.as_deref() == Some(&self.id);
            known
                .then_some(())
                .ok_or(Status::unauthenticated("who are you?"))?;
        } else if self.elects.swap(false, Ordering::SeqCst) {
            return Err(Status::unavailable("there is no leader"));
        } else {
            let mut used = self.used.lock().unwrap();
            if used.contains(&request.join_token) {
                self.turned_away.fetch_add(1, Ordering::SeqCst);
                return Err(Status::permission_denied("the token was used"));
            }
            used.push(request.join_token);
        }
        self.issued.fetch_add(1, Ordering::SeqCst);
        let now = seconds();
        let lifetime = Duration::from_secs(3600);
        Ok(Response::new(CertifyResponse {
            spiffe_id: self.id.clone(),
            chain: vec![self.authority.sign(&request.csr, &self.id, lifetime)],
            roots: vec![Bytes::copy_from_slice(&self.authority.root)],
            not_before: now - 300,
            not_after: now + self.lasts.load(Ordering::SeqCst),
            renew_at: now + self.renew_in.load(Ordering::SeqCst),
            server_time_millis: now * 1000,
            incarnation: 1,
            index: ISSUED_AT,
        }))
    }
}

fn seconds() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    i64::try_from(now.as_secs()).unwrap()
}

/// One controller, and one data directory that outlives identities.
struct World {
    fake: Arc<Fake>,
    controller: Controller,
    directory: tempfile::TempDir,
}

impl World {
    async fn new() -> Self {
        let authority = Arc::new(Authority::new());
        let fake = Arc::new(Fake {
            authority: authority.clone(),
            id: spiffe("shop", "web"),
            used: Mutex::default(),
            issued: AtomicUsize::new(0),
            to_lapsed: AtomicUsize::new(0),
            refusal: Mutex::default(),
            elects: AtomicBool::new(false),
            turned_away: AtomicUsize::new(0),
            told_roots: AtomicUsize::new(0),
            renew_in: AtomicI64::new(3000),
            lasts: AtomicI64::new(3600),
        });
        let routes = Routes::new(IdentityServer::from_arc(fake.clone()));
        Self {
            controller: serve(authority.controller(), routes).await,
            fake,
            directory: tempfile::tempdir().unwrap(),
        }
    }

    fn token(&self) -> JoinToken {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest(&SHA256, &self.fake.authority.root).as_ref());
        JoinToken {
            id: "t1".into(),
            secret: vec![1; 32],
            spiffe_id: self.fake.id.clone(),
            controllers: vec![self.controller.address.to_string()],
            roots_sha256: vec![hash],
        }
    }

    fn settings(&self, join_token: Option<JoinToken>) -> Settings {
        Settings {
            controllers: Controllers::new(vec![self.controller.host_port()]),
            joining: Joining::Once(join_token),
            trust_domain: None,
            namespace: "shop".into(),
            service_account: None,
            workload: "shop/web-1".into(),
            directory: self.directory.path().to_owned(),
        }
    }

    fn start(&self, join_token: Option<JoinToken>) -> Started {
        self.start_by(self.settings(join_token))
    }

    fn start_by(&self, settings: Settings) -> Started {
        let (snapshots, receiver) = watch::channel(Arc::new(Snapshot::default()));
        let (tasks, endings) = tasks();
        let identity = start(settings, receiver, &tasks).unwrap();
        Started {
            identity,
            snapshots,
            tasks,
            endings,
        }
    }

    fn issued(&self) -> usize {
        self.fake.issued.load(Ordering::SeqCst)
    }
}

struct Started {
    identity: Identity,
    snapshots: watch::Sender<Arc<Snapshot>>,
    tasks: Tasks,
    endings: Endings,
}

impl Started {
    /// The error with which the identity's task ended.
    async fn failure(mut self) -> String {
        let ended = self.endings.next().await;
        ended.source.unwrap().to_string()
    }
}

#[tokio::test]
async fn a_token_gives_the_first_certificate_and_a_restart_asks_for_none() {
    let world = World::new().await;
    let mut started = world.start(Some(world.token()));
    let first = started.identity.first().await;
    assert_eq!(&*first.identity, world.fake.id);
    assert_eq!(first.roots.first(), Some(&world.fake.authority.root));
    started.tasks.stop().await;

    let again = world.start(None);
    let stored = again.identity.current().unwrap();
    assert_eq!(stored.chain, first.chain);
    assert_eq!(world.issued(), 1);
}

#[tokio::test]
async fn a_certificate_that_the_disk_has_refused_is_stored_once_there_is_room() {
    let world = World::new().await;
    // Where the file is written before it is put in place.
    let obstacle = world.directory.path().join("identity.new");
    std::fs::create_dir(&obstacle).unwrap();
    let mut started = world.start(Some(world.token()));
    let first = started.identity.first().await;
    let stored = Stored::new(world.directory.path());
    assert!(stored.load().unwrap().is_none());
    std::fs::remove_dir(&obstacle).unwrap();
    let found = eventually("the certificate on disk", || stored.load().unwrap());
    assert_eq!(found.await.chain, first.chain);
}

#[tokio::test]
async fn a_disk_that_stands_still_holds_up_neither_a_certificate_nor_anything_else() {
    let world = World::new().await;
    let go_on = stand_still(world.directory.path().join("identity.new"));
    let mut started = world.start(Some(world.token()));
    let first = started.identity.first().await;
    assert!(go_on(), "the thread that serves waited for the disk");
    let stored = Stored::new(world.directory.path());
    let found = eventually("the certificate on disk", || stored.load().unwrap());
    assert_eq!(found.await.chain, first.chain);
}

#[tokio::test]
async fn a_used_token_ends_the_proxy_with_the_controllers_words() {
    let world = World::new().await;
    world
        .fake
        .used
        .lock()
        .unwrap()
        .push(world.token().to_string());
    let failure = world.start(Some(world.token())).failure().await;
    assert!(
        failure.contains("rejected the join token `t1`: the token was used"),
        "{failure}"
    );
}

/// What lies where the token is looked for; the error's text where it cannot be read.
#[derive(Debug, Clone)]
struct Lying(Arc<Mutex<Result<Option<JoinToken>, String>>>);

impl Tokens for Lying {
    fn read(&self) -> Result<Option<JoinToken>, Box<dyn std::error::Error + Send + Sync>> {
        Ok(self.0.lock().unwrap().clone()?)
    }
}

#[tokio::test]
async fn one_of_several_says_what_it_needs_and_takes_the_token_that_comes() {
    let world = World::new().await;
    let used = JoinToken {
        secret: vec![9; 32],
        ..world.token()
    };
    world.fake.used.lock().unwrap().push(used.to_string());
    let lying = Lying(Arc::new(Mutex::new(Err("no right to read it".into()))));
    let started = world.start_by(Settings {
        joining: Joining::Again(Box::new(lying.clone())),
        ..world.settings(None)
    });
    let mut trouble = started.identity.trouble();
    let mut wait = async |text: &str| {
        let told = trouble.wait_for(|told| told.as_ref().is_some_and(|told| told.contains(text)));
        let told = tokio::time::timeout(Duration::from_secs(20), told).await;
        assert!(told.is_ok(), "never told of {text:?}");
    };
    wait("no right to read it").await;
    *lying.0.lock().unwrap() = Ok(None);
    wait("no join token; create a token with").await;
    *lying.0.lock().unwrap() = Ok(Some(used));
    wait("the token was used").await;
    let other = JoinToken {
        spiffe_id: spiffe("bank", "web"),
        ..world.token()
    };
    *lying.0.lock().unwrap() = Ok(Some(other));
    wait("the join token is for spiffe://mesh.test/ns/bank/sa/web").await;
    *lying.0.lock().unwrap() = Ok(Some(world.token()));
    let mut identity = started.identity.clone();
    assert_eq!(&*identity.first().await.identity, world.fake.id);
    assert_eq!(*identity.trouble().borrow(), None);
}

#[tokio::test]
async fn a_new_token_is_taken_while_nobody_can_say_that_the_one_before_is_of_no_use() {
    let world = World::new().await;
    let old = JoinToken {
        roots_sha256: vec![[0; 32]],
        ..world.token()
    };
    let lying = Lying(Arc::new(Mutex::new(Ok(Some(old)))));
    let gone = "127.0.0.1:1".parse().unwrap();
    let mut started = world.start_by(Settings {
        controllers: Controllers::new(vec![world.controller.host_port(), gone]),
        joining: Joining::Again(Box::new(lying.clone())),
        ..world.settings(None)
    });
    let tried = || (world.fake.told_roots.load(Ordering::SeqCst) > 0).then_some(());
    eventually("a try with the old token", tried).await;
    *lying.0.lock().unwrap() = Ok(Some(world.token()));
    let joined = tokio::time::timeout(Duration::from_secs(20), started.identity.first()).await;
    assert!(joined.is_ok(), "it goes on with the old one");
}

#[tokio::test]
async fn a_pod_waits_for_what_is_mounted_and_reads_it_anew_at_each_try() {
    let world = World::new().await;
    let mounted = tempfile::tempdir().unwrap();
    let (token, roots) = (mounted.path().join("token"), mounted.path().join("roots"));
    let pod = Projected {
        identity: world.fake.id.clone(),
        token: token.clone(),
        roots: roots.clone(),
    };
    let settings = || Settings {
        joining: Joining::Pod(pod.clone()),
        trust_domain: Some(TRUST_DOMAIN.into()),
        ..world.settings(None)
    };
    let mut started = world.start_by(settings());
    let mut trouble = started.identity.trouble();
    let mut wait = async |text: &str| {
        let told = trouble.wait_for(|told| told.as_ref().is_some_and(|told| told.contains(text)));
        let told = tokio::time::timeout(Duration::from_secs(20), told).await;
        assert!(told.is_ok(), "never told of {text:?}");
    };
    wait("cannot read").await;
    std::fs::write(&token, "projected-1\n").unwrap();
    std::fs::write(&roots, "").unwrap();
    wait("contains no certificate").await;
    let root = xds_api::pem::certificate(&world.fake.authority.root);
    std::fs::write(&roots, root).unwrap();
    wait("the token has expired").await;
    std::fs::write(&token, "projected-2").unwrap();
    let first = started.identity.first().await;
    assert_eq!(&*first.identity, world.fake.id);
    started.tasks.stop().await;

    // The container ends, the volume stays, and no controller is there.
    let mut later = settings();
    later.controllers = Controllers::new(vec!["127.0.0.1:1".parse().unwrap()]);
    let again = world.start_by(later);
    assert_eq!(again.identity.current().unwrap().chain, first.chain);
}

#[tokio::test]
async fn a_pod_whose_key_is_not_enough_shows_its_token_again() {
    let world = World::new().await;
    let mounted = tempfile::tempdir().unwrap();
    let pod = Projected {
        identity: world.fake.id.clone(),
        token: mounted.path().join("token"),
        roots: mounted.path().join("roots"),
    };
    std::fs::write(&pod.token, "projected-2").unwrap();
    let root = xds_api::pem::certificate(&world.fake.authority.root);
    std::fs::write(&pod.roots, root).unwrap();
    world.fake.renew_in.store(0, Ordering::SeqCst);
    let refusal = Status::unauthenticated("its pod is gone");
    *world.fake.refusal.lock().unwrap() = Some(refusal);
    let mut started = world.start_by(Settings {
        joining: Joining::Pod(pod),
        trust_domain: Some(TRUST_DOMAIN.into()),
        ..world.settings(None)
    });
    started.identity.first().await;
    world.fake.renew_in.store(3000, Ordering::SeqCst);
    eventually("another certificate", || {
        let current = started.identity.current()?;
        (current.renew_at > seconds() + 1000).then_some(())
    })
    .await;
}

#[tokio::test]
async fn roots_with_another_hash_end_the_proxy() {
    let world = World::new().await;
    let mut token = world.token();
    token.roots_sha256 = vec![[0; 32]];
    let failure = world.start(Some(token)).failure().await;
    assert!(
        failure.contains("matches the hash in the join token"),
        "{failure}"
    );
    assert_eq!(world.issued(), 0);
}

#[tokio::test]
async fn a_due_certificate_is_renewed_by_itself_with_a_new_key() {
    let world = World::new().await;
    world.fake.renew_in.store(0, Ordering::SeqCst);
    let mut started = world.start(Some(world.token()));
    let first = started.identity.first().await;
    world.fake.renew_in.store(3000, Ordering::SeqCst);
    let renewed = eventually("a renewal", || {
        let current = started.identity.current()?;
        (current.renew_at > seconds() + 1000).then_some(current)
    });
    let renewed = renewed.await;
    assert_ne!(renewed.chain, first.chain);
    assert!(world.issued() >= 2);
    assert_eq!(world.fake.used.lock().unwrap().len(), 1);
}

#[tokio::test]
async fn a_host_whose_clock_is_ahead_does_not_renew_without_a_pause() {
    let world = World::new().await;
    world.fake.renew_in.store(0, Ordering::SeqCst);
    let _started = world.start(Some(world.token()));
    let many = eventually("many certificates", || (world.issued() > 10).then_some(()));
    let many = tokio::time::timeout(Duration::from_secs(1), many).await;
    assert!(many.is_err(), "{} were issued", world.issued());
}

/// A host that had a certificate once, and slept for longer than that held.
async fn slept() -> World {
    let world = World::new().await;
    world.fake.renew_in.store(0, Ordering::SeqCst);
    world.fake.lasts.store(0, Ordering::SeqCst);
    let mut started = world.start(Some(world.token()));
    started.identity.first().await;
    started.tasks.stop().await;
    world.fake.renew_in.store(3000, Ordering::SeqCst);
    world.fake.lasts.store(3600, Ordering::SeqCst);
    world.fake.to_lapsed.store(0, Ordering::SeqCst);
    world
}

#[tokio::test]
async fn a_certificate_that_has_ended_is_renewed_without_a_token_or_with_a_used_one() {
    for keeps_its_token in [false, true] {
        let world = slept().await;
        let mut again = world.start(keeps_its_token.then(|| world.token()));
        assert!(again.identity.current().is_none());
        let renewed = again.identity.first().await;
        assert!(renewed.not_after > seconds());
        assert_eq!(world.fake.to_lapsed.load(Ordering::SeqCst), 1);
    }
}

#[tokio::test]
async fn a_used_token_ends_nobody_who_may_still_be_renewed() {
    let world = slept().await;
    let refusal = Status::unavailable("this controller is starting");
    *world.fake.refusal.lock().unwrap() = Some(refusal);
    let mut started = world.start(Some(world.token()));
    let turned_away = || (world.fake.turned_away.load(Ordering::SeqCst) > 0).then_some(());
    eventually("a try with the token", turned_away).await;
    *world.fake.refusal.lock().unwrap() = None;
    let renewed = tokio::time::timeout(Duration::from_secs(20), started.identity.first()).await;
    assert!(renewed.is_ok(), "it has given up");
}

#[tokio::test]
async fn after_the_end_of_its_certificate_a_host_that_cannot_join_is_still_renewed() {
    let world = slept().await;
    let refusal = Status::unavailable("this controller is starting");
    *world.fake.refusal.lock().unwrap() = Some(refusal);
    // The token is older than the root, and one controller is gone for good: nobody can say that it is of no use.
    let token = JoinToken {
        roots_sha256: vec![[0; 32]],
        ..world.token()
    };
    let gone = "127.0.0.1:1".parse().unwrap();
    let told = world.fake.told_roots.load(Ordering::SeqCst);
    let mut started = world.start_by(Settings {
        controllers: Controllers::new(vec![world.controller.host_port(), gone]),
        ..world.settings(Some(token))
    });
    let tried = || (world.fake.told_roots.load(Ordering::SeqCst) > told).then_some(());
    eventually("a try with the token", tried).await;
    *world.fake.refusal.lock().unwrap() = None;
    let renewed = tokio::time::timeout(Duration::from_secs(20), started.identity.first()).await;
    assert!(renewed.is_ok(), "it only tries to join");
}

#[tokio::test]
async fn who_was_refused_after_the_end_and_cannot_join_is_renewed_once_that_is_lifted() {
    let world = slept().await;
    let refusal = Status::permission_denied("it was revoked");
    *world.fake.refusal.lock().unwrap() = Some(refusal);
    // As above: each is older than the root, and one controller is gone for good.
    let old = |number: usize| JoinToken {
        id: format!("old-{number}"),
        roots_sha256: vec![[0; 32]],
        ..world.token()
    };
    let lying = Lying(Arc::new(Mutex::new(Ok(Some(old(0))))));
    let gone = "127.0.0.1:1".parse().unwrap();
    let told = world.fake.told_roots.load(Ordering::SeqCst);
    let started = world.start_by(Settings {
        controllers: Controllers::new(vec![world.controller.host_port(), gone]),
        joining: Joining::Again(Box::new(lying.clone())),
        ..world.settings(None)
    });
    let tried = || (world.fake.told_roots.load(Ordering::SeqCst) > told).then_some(());
    eventually("a try with the token", tried).await;
    *world.fake.refusal.lock().unwrap() = None;
    // Another token spares the test the minute after which a refusal is doubted.
    let mut numbers = 1..;
    eventually("a renewal", || {
        *lying.0.lock().unwrap() = Ok(numbers.next().map(old));
        started.identity.current()
    })
    .await;
}

#[tokio::test]
async fn who_is_refused_after_the_end_and_joins_during_an_election_waits_no_minute() {
    let world = slept().await;
    let refusal = Status::permission_denied("it was revoked");
    *world.fake.refusal.lock().unwrap() = Some(refusal);
    world.fake.elects.store(true, Ordering::SeqCst);
    let token = JoinToken {
        secret: vec![2; 32],
        ..world.token()
    };
    let mut started = world.start(Some(token));
    let joined = tokio::time::timeout(Duration::from_secs(20), started.identity.first()).await;
    assert!(joined.is_ok(), "it does not try again");
}

#[tokio::test]
async fn who_is_not_renewed_after_the_end_says_why_and_takes_a_new_token() {
    let world = slept().await;
    let refusal = Status::permission_denied("it was revoked: stolen");
    *world.fake.refusal.lock().unwrap() = Some(refusal);
    let started = world.start(None);
    let mut trouble = started.identity.trouble();
    let told = trouble.wait_for(|told| told.as_ref().is_some_and(|told| told.contains("stolen")));
    let told = tokio::time::timeout(Duration::from_secs(20), told).await;
    assert!(told.is_ok(), "it never says why");
    assert!(started.identity.current().is_none());
    started.tasks.stop().await;

    let failure = world.start(Some(world.token())).failure().await;
    assert!(failure.contains("the token was used"), "{failure}");
    let token = JoinToken {
        secret: vec![2; 32],
        ..world.token()
    };
    let mut joined = world.start(Some(token));
    assert!(joined.identity.first().await.not_after > seconds());
}

/// What is told of the roots at a mesh index.
fn told(index: u64, roots: &[&CertificateDer<'_>]) -> Arc<Snapshot> {
    let mut snapshot = Snapshot {
        incarnation: 1,
        index,
        ..Snapshot::default()
    };
    let roots = Roots {
        trust_domain: TRUST_DOMAIN.into(),
        certificates: roots.iter().map(|root| root.to_vec()).collect(),
        revoked: Arc::default(),
    };
    snapshot.roots.insert(TRUST_DOMAIN.into(), roots.into());
    snapshot.into()
}

#[tokio::test]
async fn what_was_told_before_a_certificate_does_not_change_the_roots_that_came_with_it() {
    let world = World::new().await;
    let mut started = world.start(Some(world.token()));
    let stored = told(ISSUED_AT - 1, &[&Authority::new().root]);
    started.snapshots.send_replace(stored);
    let first = started.identity.first().await;
    assert_eq!(
        first.roots,
        std::slice::from_ref(&world.fake.authority.root)
    );
}

#[tokio::test]
async fn other_roots_do_not_wait_for_a_renewal_that_does_not_come() {
    let world = World::new().await;
    world.fake.renew_in.store(0, Ordering::SeqCst);
    let refusal = Status::unavailable("there is no quorum");
    *world.fake.refusal.lock().unwrap() = Some(refusal);
    let mut started = world.start(Some(world.token()));
    started.identity.first().await;
    let (old, new) = (world.fake.authority.root.clone(), Authority::new().root);
    let roots = told(ISSUED_AT + 1, &[&old, &new]);
    started.snapshots.send_replace(roots);
    eventually("both roots", || {
        let current = started.identity.current()?;
        (current.roots.len() == 2).then_some(())
    })
    .await;
    assert_eq!(world.issued(), 1);
}

#[tokio::test]
async fn changed_roots_are_put_in_force_and_stored() {
    let world = World::new().await;
    let mut started = world.start(Some(world.token()));
    started.identity.first().await;
    let old = world.fake.authority.root.clone();
    let new = Authority::new().root;
    let roots = told(ISSUED_AT + 1, &[&new, &old]);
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
        world.start(None).identity.current().unwrap().roots,
        [new, old]
    );
}

#[tokio::test]
async fn what_cannot_work_is_refused_at_the_start() {
    let world = World::new().await;
    let check = |settings: Settings, expected: &str| {
        let (_sender, receiver) = watch::channel(Arc::new(Snapshot::default()));
        let refused = start(settings, receiver, &tasks().0)
            .unwrap_err()
            .to_string();
        assert!(refused.contains(expected), "{refused}");
    };
    check(world.settings(None), "no join token; create a token with");
    let other_namespace = Settings {
        namespace: "bank".into(),
        ..world.settings(Some(world.token()))
    };
    check(
        other_namespace,
        "the join token is for spiffe://mesh.test/ns/shop/sa/web",
    );
    let other_account = Settings {
        service_account: Some("api".into()),
        ..world.settings(Some(world.token()))
    };
    check(
        other_account,
        "the configuration requires spiffe://<trust domain>/ns/shop/sa/api",
    );
    let other_domain = Settings {
        trust_domain: Some("else.test".into()),
        ..world.settings(Some(world.token()))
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
    let credentials = Authority::new().credentials(&spiffe("shop", "web"));
    assert!(format!("{credentials:?}").starts_with("Credentials { identity: "));
    assert!(!format!("{credentials:?}").contains("key"));
}

/// A file that version 1 wrote. It must be readable for as long as version 1 is.
#[test]
fn the_stored_identity_of_a_released_version_can_be_read() {
    let golden = include_bytes!("golden/identity.v1");
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("identity"), golden).unwrap();
    let loaded = Stored::new(directory.path()).load().unwrap().unwrap();
    assert_eq!(&*loaded.identity, spiffe("shop", "web"));
    assert_eq!((loaded.chain.len(), loaded.roots.len()), (1, 1));
    let again = tempfile::tempdir().unwrap();
    Stored::new(again.path()).save(&loaded).unwrap();
    let written = std::fs::read(again.path().join("identity")).unwrap();
    assert_eq!(written, golden, "the format changed; give it a new version");
}
