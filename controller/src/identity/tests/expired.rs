//! Who gets a certificate in the place of one that has ended, and who does not.

use xds_api::maille::v1::LapsedCertificate;

use super::*;
use crate::model::Revocation;
use crate::model::command::Unrevoke;
use crate::pki::{Names, Purpose, Term};

const DAY: i64 = 86_400;
const WEB: &str = "spiffe://mesh.local/ns/shop/sa/web";

/// An authority whose root's key the test has, too: so it can make what ended long ago.
struct Awake {
    site: Site,
    root: CertificateDer<'static>,
    key: P256Key,
}

/// A workload's certificate, and its key.
struct Kept {
    chain: Vec<CertificateDer<'static>>,
    key: P256Key,
}

impl Kept {
    /// What whoever has it sends with a request.
    fn sign(&self, request: &[u8]) -> LapsedCertificate {
        let signed = xds_api::lapsed::signed(request);
        let signature = rcgen::SigningKey::sign(&self.key, &signed).unwrap();
        LapsedCertificate {
            chain: self.chain.iter().map(|der| der.to_vec().into()).collect(),
            signature: signature.into(),
        }
    }
}

impl Awake {
    async fn new(renew_expired_for: Duration) -> Self {
        let (here, (root, key)) = (tempfile::tempdir().unwrap(), own_root());
        let settings = AuthoritySettings {
            root: Some(root_files(here.path(), &root, &key)),
            renew_expired_for,
            ..settings()
        };
        let site = Site::issuing_by(settings).await;
        Self { site, root, key }
    }

    /// A certificate of `shop/web-1` that held for a day and ended so many seconds ago, and its issuer's with it.
    fn ended(&self, ago: i64) -> Kept {
        let term = Term {
            not_before: now() - ago - DAY,
            not_after: now() - ago,
        };
        let (issuer_key, key) = (P256Key::generate().unwrap(), P256Key::generate().unwrap());
        let names = |name: &str, uri: &str| Names {
            common_name: name.to_owned(),
            uris: vec![uri.to_owned()],
            ..Names::default()
        };
        let issuer = names("issuer", "spiffe://mesh.local");
        let issuing = Purpose::Issuing;
        let issuer = pki::issue(&issuer, issuing, term, &issuer_key, &self.root, &self.key);
        let issuer = issuer.unwrap();
        let leaf = names("shop/web-1", WEB);
        let leaf = pki::issue(&leaf, Purpose::Leaf, term, &key, &issuer, &issuer_key).unwrap();
        Kept {
            chain: vec![leaf, issuer],
            key,
        }
    }

    async fn certify(
        &self,
        request: &[u8],
        lapsed: &LapsedCertificate,
        workload: &str,
    ) -> Result<Certified, IssueError> {
        let asking = Asking {
            request,
            token: "",
            account_token: "",
            leaf: None,
            lapsed: Some(lapsed),
            workload,
        };
        self.site.authority.certify(asking).await
    }

    /// A request for a new key by whoever has this certificate.
    async fn renew(&self, kept: &Kept) -> Result<Certified, IssueError> {
        let request = request(&P256Key::generate().unwrap());
        let lapsed = kept.sign(&request);
        self.certify(&request, &lapsed, "shop/web-1").await
    }
}

fn refused(result: Result<Certified, IssueError>, words: &str) {
    let text = result.unwrap_err().to_string();
    assert!(text.contains(words), "`{words}` is not in `{text}`");
}

#[tokio::test]
async fn a_certificate_renews_for_some_days_after_its_end() {
    let awake = Awake::new(Duration::from_secs(3 * 86_400)).await;
    let kept = awake.ended(3 * DAY - 60);
    let renewed = awake.renew(&kept).await.unwrap();
    assert_eq!(WEB, renewed.spiffe_id);
    let state = awake.site.alone.now();
    let record = state.issuance().records_from(1).last().unwrap();
    let serial = pki::parse(&kept.chain[0]).unwrap().serial;
    assert_eq!(format!("renewal of {serial}"), record.reason);

    let late = awake.renew(&awake.ended(3 * DAY + 60)).await;
    refused(late, "the certificate expired 72h 1m");
    awake.site.supervisor.stop().await;

    let never = Awake::new(Duration::ZERO).await;
    refused(
        never.renew(&never.ended(60)).await,
        "renewed for only 0s after expiry",
    );
    never.site.supervisor.stop().await;
}

#[tokio::test]
async fn only_its_key_speaks_for_a_certificate_that_has_ended_and_only_for_one_request() {
    let awake = Awake::new(Duration::from_secs(3 * 86_400)).await;
    let (kept, other) = (awake.ended(DAY), awake.ended(DAY));
    let wanted = request(&P256Key::generate().unwrap());
    let stolen = LapsedCertificate {
        chain: kept.sign(&wanted).chain,
        ..other.sign(&wanted)
    };
    let unsigned = "the request is not signed by the certificate's key";
    refused(
        awake.certify(&wanted, &stolen, "shop/web-1").await,
        unsigned,
    );
    let overheard = kept.sign(&wanted);
    let theirs = request(&P256Key::generate().unwrap());
    refused(
        awake.certify(&theirs, &overheard, "shop/web-1").await,
        unsigned,
    );
    let elsewhere = Awake::new(Duration::ZERO).await;
    refused(
        awake.renew(&elsewhere.ended(DAY)).await,
        "cannot verify the expired certificate",
    );
    let nothing = LapsedCertificate::default();
    refused(
        awake.certify(&wanted, &nothing, "shop/web-1").await,
        "the certificate chain is empty",
    );
    awake
        .certify(&wanted, &overheard, "shop/web-1")
        .await
        .unwrap();
    elsewhere.site.supervisor.stop().await;
    awake.site.supervisor.stop().await;
}

#[tokio::test]
async fn a_certificate_that_has_ended_does_not_renew_in_anothers_name() {
    let awake = Awake::new(Duration::from_secs(3 * 86_400)).await;
    let kept = awake.ended(DAY);
    let other = "spiffe://mesh.local/ns/shop/sa/other";
    let wanted = request_naming(&P256Key::generate().unwrap(), vec![uri(other)]);
    let lapsed = kept.sign(&wanted);
    refused(
        awake.certify(&wanted, &lapsed, "shop/web-1").await,
        "which is another identity",
    );
    awake.site.supervisor.stop().await;
}

#[tokio::test]
async fn a_copy_of_a_disk_does_not_take_the_place_of_who_lives() {
    let awake = Awake::new(Duration::from_secs(3 * 86_400)).await;
    let kept = awake.ended(DAY);
    let wanted = request(&P256Key::generate().unwrap());
    let lapsed = kept.sign(&wanted);
    for _ in 0..2 {
        // The second time because the first answer was lost.
        let renewed = awake.certify(&wanted, &lapsed, "shop/web-1").await;
        renewed.unwrap();
    }
    refused(awake.renew(&kept).await, "\"shop/web-1\" has a newer one");
    refused(
        awake.certify(&wanted, &lapsed, "shop/web-2").await,
        "belongs to \"shop/web-1\", not \"shop/web-2\"",
    );
    awake.site.supervisor.stop().await;
}

#[tokio::test]
async fn what_is_revoked_does_not_renew_after_its_end() {
    let awake = Awake::new(Duration::from_secs(3 * 86_400)).await;
    let kept = awake.ended(DAY);
    let digest = hex::encode(pki::fingerprint(&kept.chain[0]));
    for subject in [digest.as_str(), WEB] {
        awake.site.write(Command::Revoke(Revocation {
            subject: subject.to_owned(),
            spiffe_id: WEB.to_owned(),
            reason: "stolen".to_owned(),
            ends_at: now() + DAY,
            ..Revocation::default()
        }));
        refused(awake.renew(&kept).await, "was revoked: stolen");
        awake.site.write(Command::Unrevoke(Unrevoke {
            subject: subject.to_owned(),
        }));
    }
    awake.renew(&kept).await.unwrap();
    awake.site.supervisor.stop().await;
}
