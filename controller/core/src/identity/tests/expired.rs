//! Tests of renewal with an expired certificate.

use xds_api::maille::v1::LapsedCertificate;

use super::*;
use crate::security::pki::{CertificatePurpose, SubjectNames, Validity};
use controller_model::Revocation;
use controller_model::command::Unrevoke;

const DAY: i64 = 86_400;
const WEB: &str = "spiffe://mesh.local/ns/shop/sa/web";

/// A CA whose root key the test also holds, so that it can forge long-expired certificates.
struct KnownRootCa {
    ca: TestCa,
    root: CertificateDer<'static>,
    key: P256Key,
}

/// A workload's certificate chain and key.
struct Credentials {
    chain: Vec<CertificateDer<'static>>,
    key: P256Key,
}

impl Credentials {
    /// Builds the proof of possession that accompanies a CSR.
    fn sign(&self, request: &[u8]) -> LapsedCertificate {
        let signed = xds_api::expired_renewal::message_to_sign(request);
        let signature = rcgen::SigningKey::sign(&self.key, &signed).unwrap();
        LapsedCertificate {
            chain: self.chain.iter().map(|der| der.to_vec().into()).collect(),
            signature: signature.into(),
        }
    }
}

impl KnownRootCa {
    async fn new(renew_expired_for: Duration) -> Self {
        let (dir, (root, key)) = (tempfile::tempdir().unwrap(), generate_root());
        let settings = AuthoritySettings {
            root: Some(root_files(dir.path(), &root, &key)),
            renew_expired_for,
            ..settings()
        };
        let ca = TestCa::ready_with(settings).await;
        Self { ca, root, key }
    }

    /// Issues a one-day leaf for `shop/web-1` that expired `ago` seconds ago, as did its issuer.
    fn expired_leaf(&self, ago: i64) -> Credentials {
        let validity = Validity {
            not_before: now() - ago - DAY,
            not_after: now() - ago,
        };
        let (issuer_key, key) = (P256Key::generate().unwrap(), P256Key::generate().unwrap());
        let names = |name: &str, uri: &str| SubjectNames {
            common_name: name.to_owned(),
            uris: vec![uri.to_owned()],
            ..SubjectNames::default()
        };
        let issuer = names("issuer", "spiffe://mesh.local");
        let issuing = CertificatePurpose::Intermediate;
        let issuer = pki::issue(
            &issuer,
            issuing,
            validity,
            &issuer_key,
            &self.root,
            &self.key,
        );
        let issuer = issuer.unwrap();
        let leaf = names("shop/web-1", WEB);
        let leaf = pki::issue(
            &leaf,
            CertificatePurpose::Leaf,
            validity,
            &key,
            &issuer,
            &issuer_key,
        )
        .unwrap();
        Credentials {
            chain: vec![leaf, issuer],
            key,
        }
    }

    async fn certify(
        &self,
        request: &[u8],
        expired: &LapsedCertificate,
        workload: &str,
    ) -> Result<IssuedCertificate, IssueError> {
        let input = CertifyInput {
            csr: request,
            token: "",
            account_token: "",
            leaf: None,
            expired: Some(expired),
            workload,
            jwt: "",
            source: None,
        };
        self.ca.authority.certify(input).await
    }

    /// Requests a certificate for a new key, authenticating with `creds`.
    async fn renew(&self, creds: &Credentials) -> Result<IssuedCertificate, IssueError> {
        let request = csr(&P256Key::generate().unwrap());
        let expired = creds.sign(&request);
        self.certify(&request, &expired, "shop/web-1").await
    }
}

fn assert_rejected(result: Result<IssuedCertificate, IssueError>, fragment: &str) {
    let text = result.unwrap_err().to_string();
    assert!(text.contains(fragment), "`{fragment}` is not in `{text}`");
}

#[tokio::test]
async fn expired_certificate_renews_within_the_grace_period() {
    let fixture = KnownRootCa::new(Duration::from_secs(3 * 86_400)).await;
    let creds = fixture.expired_leaf(3 * DAY - 60);
    let renewed = fixture.renew(&creds).await.unwrap();
    assert_eq!(WEB, renewed.spiffe_id);
    let state = fixture.ca.cluster.current();
    let record = state.issuance().records_from(1).last().unwrap();
    let serial = pki::parse(&creds.chain[0]).unwrap().serial;
    assert_eq!(format!("renewal of {serial}"), record.reason);

    let late = fixture.renew(&fixture.expired_leaf(3 * DAY + 60)).await;
    assert_rejected(late, "the certificate expired 72h 1m");
    fixture.ca.supervisor.stop().await;

    let no_grace = KnownRootCa::new(Duration::ZERO).await;
    assert_rejected(
        no_grace.renew(&no_grace.expired_leaf(60)).await,
        "renewed for only 0s after expiry",
    );
    no_grace.ca.supervisor.stop().await;
}

#[tokio::test]
async fn expired_renewal_needs_a_signature_over_the_csr_by_the_old_key() {
    let fixture = KnownRootCa::new(Duration::from_secs(3 * 86_400)).await;
    let (creds, other) = (fixture.expired_leaf(DAY), fixture.expired_leaf(DAY));
    let first_csr = csr(&P256Key::generate().unwrap());
    let stolen = LapsedCertificate {
        chain: creds.sign(&first_csr).chain,
        ..other.sign(&first_csr)
    };
    let unsigned = "the request is not signed by the certificate's key";
    assert_rejected(
        fixture.certify(&first_csr, &stolen, "shop/web-1").await,
        unsigned,
    );
    let captured = creds.sign(&first_csr);
    let attacker_csr = csr(&P256Key::generate().unwrap());
    assert_rejected(
        fixture
            .certify(&attacker_csr, &captured, "shop/web-1")
            .await,
        unsigned,
    );
    let other_mesh = KnownRootCa::new(Duration::ZERO).await;
    assert_rejected(
        fixture.renew(&other_mesh.expired_leaf(DAY)).await,
        "cannot verify the expired certificate",
    );
    let empty = LapsedCertificate::default();
    assert_rejected(
        fixture.certify(&first_csr, &empty, "shop/web-1").await,
        "the certificate chain is empty",
    );
    fixture
        .certify(&first_csr, &captured, "shop/web-1")
        .await
        .unwrap();
    other_mesh.ca.supervisor.stop().await;
    fixture.ca.supervisor.stop().await;
}

#[tokio::test]
async fn expired_certificate_cannot_renew_as_another_identity() {
    let fixture = KnownRootCa::new(Duration::from_secs(3 * 86_400)).await;
    let creds = fixture.expired_leaf(DAY);
    let other = "spiffe://mesh.local/ns/shop/sa/other";
    let first_csr = csr_with_sans(&P256Key::generate().unwrap(), vec![uri(other)]);
    let expired = creds.sign(&first_csr);
    assert_rejected(
        fixture.certify(&first_csr, &expired, "shop/web-1").await,
        "which is another identity",
    );
    fixture.ca.supervisor.stop().await;
}

#[tokio::test]
async fn disk_copy_cannot_replace_a_running_workload() {
    let fixture = KnownRootCa::new(Duration::from_secs(3 * 86_400)).await;
    let creds = fixture.expired_leaf(DAY);
    let first_csr = csr(&P256Key::generate().unwrap());
    let expired = creds.sign(&first_csr);
    for _ in 0..2 {
        // The second request simulates a retry after a lost response.
        let renewed = fixture.certify(&first_csr, &expired, "shop/web-1").await;
        renewed.unwrap();
    }
    assert_rejected(
        fixture.renew(&creds).await,
        "\"shop/web-1\" has a newer one",
    );
    assert_rejected(
        fixture.certify(&first_csr, &expired, "shop/web-2").await,
        "belongs to \"shop/web-1\", not \"shop/web-2\"",
    );
    fixture.ca.supervisor.stop().await;
}

#[tokio::test]
async fn revoked_certificate_does_not_renew_after_expiry() {
    let fixture = KnownRootCa::new(Duration::from_secs(3 * 86_400)).await;
    let creds = fixture.expired_leaf(DAY);
    let digest = hex::encode(pki::fingerprint(&creds.chain[0]));
    for subject in [digest.as_str(), WEB] {
        fixture.ca.write(Command::Revoke(Revocation {
            subject: subject.to_owned(),
            spiffe_id: WEB.to_owned(),
            reason: "stolen".to_owned(),
            expires_at: now() + DAY,
            ..Revocation::default()
        }));
        assert_rejected(fixture.renew(&creds).await, "was revoked: stolen");
        fixture.ca.write(Command::Unrevoke(Unrevoke {
            subject: subject.to_owned(),
        }));
    }
    fixture.renew(&creds).await.unwrap();
    fixture.ca.supervisor.stop().await;
}
