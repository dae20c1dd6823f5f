//! Tests of the CA on a single-node cluster: issuance, rejections and sealing.
#![allow(clippy::unwrap_used)]

mod application;
mod external;
mod grant;
mod import;
mod expired;
mod join_terms;
mod names;
mod pods;
mod rotation;
mod sealed;
mod rekeying;
mod tls;
mod tokens;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rcgen::{CertificateParams, SanType};
use rustls_pki_types::CertificateDer;

use super::testing::settings;
use super::*;
use crate::config::RootFiles;
use crate::consensus::testing::FakeConsensus;
use crate::consensus::{Consensus, ConsensusError};
use crate::security::peer_ca::Kek;
use crate::security::pki;
use crate::security::pki::{CertificateInfo, P256Key};
use crate::util::supervise::Supervisor;
use controller_model::{Command, Proposal, TokenPurpose};
use xds_api::join_token::JoinToken;

const KEK: [u8; 32] = [0x5A; 32];
const TIMEOUT: Duration = Duration::from_secs(20);

struct TestCa {
    cluster: Arc<FakeConsensus>,
    authority: Authority,
    server_tls: ServerTls,
    supervisor: Supervisor,
}

fn start(cluster: &Arc<FakeConsensus>, kek: [u8; 32], settings: AuthoritySettings) -> TestCa {
    let mut supervisor = Supervisor::new();
    let stage = supervisor.stage("identity");
    let server_tls = ServerTls::new();
    let consensus: Arc<dyn Consensus> = Arc::clone(cluster) as _;
    let keyring = Keyring::new(Kek::new(kek));
    let authority = Authority::start(&stage, settings, keyring, consensus, server_tls.clone());
    TestCa {
        cluster: Arc::clone(cluster),
        authority,
        server_tls,
        supervisor,
    }
}

impl TestCa {
    async fn ready() -> Self {
        Self::ready_with(settings()).await
    }

    async fn ready_with(settings: AuthoritySettings) -> Self {
        let ca = start(&FakeConsensus::new(), KEK, settings);
        ca.wait_until_ready().await;
        ca
    }

    /// Waits until the CA can issue and has a server certificate.
    async fn wait_until_ready(&self) {
        self.wait_for_state(|state| *state == CaState::Issuing)
            .await;
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        while !self.server_tls.is_ready() {
            assert!(
                tokio::time::Instant::now() < deadline,
                "no server certificate"
            );
            tokio::task::yield_now().await;
        }
    }

    async fn wait_for_state(&self, predicate: impl FnMut(&CaState) -> bool) -> CaState {
        let mut state = self.authority.state();
        let result = tokio::time::timeout(TIMEOUT, state.wait_for(predicate)).await;
        match result {
            Ok(state) => state.unwrap().clone(),
            Err(_) => panic!("last seen: {:?}", self.authority.state().borrow().clone()),
        }
    }

    fn token(&self, change: impl FnOnce(&mut TokenSpec)) -> JoinToken {
        let mut spec = TokenSpec {
            purpose: TokenPurpose::Workload,
            namespace: "shop".to_owned(),
            service_account: "web".to_owned(),
            lifetime_seconds: 0,
            terms: None,
        };
        change(&mut spec);
        let (token, join_token) = new_token(&self.cluster.current(), &spec).unwrap();
        self.write(Command::CreateToken(token));
        join_token
    }

    fn write(&self, command: Command) {
        self.cluster.write(command);
    }

    async fn certify(&self, token: &JoinToken) -> Result<IssuedCertificate, IssueError> {
        let key = P256Key::generate().unwrap();
        self.certify_key(token, &key).await
    }

    async fn certify_key(
        &self,
        token: &JoinToken,
        key: &P256Key,
    ) -> Result<IssuedCertificate, IssueError> {
        let text = token.to_string();
        let request = csr(key);
        self.authority
            .certify(CertifyInput {
                csr: &request,
                token: &text,
                account_token: "",
                leaf: None,
                expired: None,
                workload: "shop/web-1",
                jwt: "",
                source: None,
            })
            .await
    }

    async fn renew(&self, leaf: Option<&CertificateInfo>) -> Result<IssuedCertificate, IssueError> {
        let request = csr(&P256Key::generate().unwrap());
        self.authority
            .certify(CertifyInput {
                csr: &request,
                token: "",
                account_token: "",
                leaf,
                expired: None,
                workload: "shop/web-1",
                jwt: "",
                source: None,
            })
            .await
    }
}

fn csr(key: &P256Key) -> Vec<u8> {
    csr_with_sans(key, Vec::new())
}

fn csr_with_sans(key: &P256Key, names: Vec<SanType>) -> Vec<u8> {
    let mut params = CertificateParams::default();
    params.subject_alt_names = names;
    params.serialize_request(key).unwrap().der().to_vec()
}

fn uri(name: &str) -> SanType {
    SanType::URI(name.try_into().unwrap())
}

/// Generates a root to import.
fn generate_root() -> (CertificateDer<'static>, P256Key) {
    let key = P256Key::generate().unwrap();
    let names = pki::SubjectNames {
        common_name: "Our root".to_owned(),
        ..pki::SubjectNames::default()
    };
    let validity = pki::Validity {
        not_before: now() - 100 * 86_400,
        not_after: now() + 365 * 86_400,
    };
    (pki::self_signed(&names, validity, &key).unwrap(), key)
}

/// Writes a root and its key to files, for import.
fn root_files(dir: &Path, root: &CertificateDer<'static>, key: &P256Key) -> RootFiles {
    let files = RootFiles {
        certificate: dir.join("root.crt"),
        key: dir.join("root.key"),
    };
    std::fs::write(&files.certificate, pki::to_pem(std::slice::from_ref(root))).unwrap();
    std::fs::write(&files.key, key.to_pem().unwrap().as_bytes()).unwrap();
    files
}

fn roots(ca: &TestCa) -> rustls::RootCertStore {
    let mut roots = rustls::RootCertStore::empty();
    for root in ca.cluster.current().mesh().roots() {
        roots
            .add(CertificateDer::from(root.certificate.to_vec()))
            .unwrap();
    }
    roots
}

#[tokio::test]
async fn token_yields_a_recorded_leaf_that_chains_to_the_root() {
    let ca = TestCa::ready().await;
    let issued = ca.certify(&ca.token(|_| {})).await.unwrap();
    let info = pki::parse(&issued.chain[0]).unwrap();
    assert_eq!(Some("spiffe://mesh.local/ns/shop/sa/web"), info.spiffe_id());
    assert_eq!("shop/web-1", info.common_name);
    let lifetime = issued.not_after - issued.not_before - 300;
    assert!((86_400 - 5..=86_400).contains(&lifetime), "{lifetime}");
    let renew_in = issued.renew_at - (issued.not_before + 300);
    assert!(
        (lifetime * 4 / 10 - 2..=lifetime * 6 / 10 + 2).contains(&renew_in),
        "{renew_in} of {lifetime}"
    );

    let verifier = rustls::server::WebPkiClientVerifier::builder_with_provider(
        Arc::new(roots(&ca)),
        crate::security::tls::provider(),
    )
    .build()
    .unwrap();
    let now = rustls::pki_types::UnixTime::now();
    verifier
        .verify_client_cert(&issued.chain[0], &issued.chain[1..], now)
        .unwrap();

    let state = ca.cluster.current();
    let record = state.issuance().records_from(1).last().unwrap();
    assert_eq!(info.serial, record.serial);
    assert_eq!(info.sha256[..], record.leaf_sha256[..]);
    assert!(
        record.reason.starts_with("token ") && record.workload == "shop/web-1",
        "{record:?}"
    );
    assert_eq!(state.issuance().head()[..], record.hash[..]);
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn leaf_never_outlives_its_issuer() {
    let mut settings = settings();
    settings.leaf_lifetime = Duration::from_secs(100 * 3600);
    let ca = start(&FakeConsensus::new(), KEK, settings);
    ca.wait_for_state(|state| *state == CaState::Issuing).await;
    let issued = ca.certify(&ca.token(|_| {})).await.unwrap();
    let issuer = pki::parse(&issued.chain[1]).unwrap();
    assert_eq!(issuer.validity.not_after, issued.not_after);
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn only_a_valid_workload_certificate_renews() {
    let ca = TestCa::ready().await;
    let first = ca.certify(&ca.token(|_| {})).await.unwrap();
    let leaf = pki::parse(&first.chain[0]).unwrap();
    let second = ca.renew(Some(&leaf)).await.unwrap();
    assert_eq!(first.spiffe_id, second.spiffe_id);
    let record = ca
        .cluster
        .current()
        .issuance()
        .records_from(1)
        .last()
        .unwrap()
        .clone();
    assert_eq!(format!("renewal of {}", leaf.serial), record.reason);

    let rejected = |leaf: Option<CertificateInfo>, fragment: &'static str| {
        let ca = &ca;
        async move {
            let text = ca.renew(leaf.as_ref()).await.unwrap_err().to_string();
            assert!(text.contains(fragment), "`{fragment}` is not in `{text}`");
        }
    };
    rejected(None, "send a join token").await;
    let mut expired = leaf.clone();
    expired.validity.not_after = now() - 1;
    rejected(Some(expired), "it has expired").await;
    let with_uri = |uri: &str| {
        Some(CertificateInfo {
            uris: vec![uri.to_owned()],
            ..leaf.clone()
        })
    };
    rejected(
        with_uri("spiffe://other/ns/shop/sa/web"),
        "not a workload of this mesh",
    )
    .await;
    rejected(
        with_uri("spiffe://mesh.local/admin/ada"),
        "not a workload of this mesh",
    )
    .await;
    rejected(
        with_uri(&controller_identity("mesh.local")),
        "controllers issue their own",
    )
    .await;
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn concurrent_issuances_are_batched() {
    let ca = TestCa::ready().await;
    let tokens: Vec<JoinToken> = (0..40).map(|_| ca.token(|_| {})).collect();
    let before = ca.cluster.writes().len();
    let results =
        futures_util::future::join_all(tokens.iter().map(|token| ca.certify(token))).await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    let entries = ca.cluster.writes().len() - before;
    assert!(entries < 20, "{entries} entries for 40 leaves");
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn token_used_twice_concurrently_works_once_and_spares_the_batch() {
    let ca = TestCa::ready().await;
    let (token, other) = (ca.token(|_| {}), ca.token(|_| {}));
    let (first, second, third) =
        tokio::join!(ca.certify(&token), ca.certify(&token), ca.certify(&other));
    let rejected = [&first, &second]
        .iter()
        .filter(|result| result.is_err())
        .count();
    assert_eq!(1, rejected, "{first:?} {second:?}");
    third.unwrap();
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn leaf_is_not_returned_before_its_record_commits() {
    let ca = TestCa::ready().await;
    let token = ca.token(|_| {});
    let issued = ca.cluster.current().issuance().count();
    ca.cluster.fail_with(Some(ConsensusError::Unavailable(
        "there is no leader".to_owned(),
    )));
    let mut certifying = Box::pin(ca.certify(&token));
    let result = tokio::time::timeout(Duration::from_millis(300), &mut certifying).await;
    assert!(result.is_err(), "a leaf without a record: {result:?}");
    ca.cluster.fail_with(None);
    certifying.as_mut().await.unwrap();
    drop(certifying);
    assert_eq!(issued + 1, ca.cluster.current().issuance().count());
    ca.supervisor.stop().await;
}
