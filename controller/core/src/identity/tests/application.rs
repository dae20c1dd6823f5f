//! Tests of the certificates that applications get through the Workload API.

use xds_api::maille::v1::LapsedCertificate;

use super::tls::handshake;
use super::*;
use crate::security::tls::RotatingCertificate;
use controller_model::Revocation;

const HOUR: Duration = Duration::from_secs(3_600);

impl TestCa {
    async fn proxy_certificate(&self) -> CertificateInfo {
        let issued = self.certify(&self.token(|_| {})).await.unwrap();
        pki::parse(&issued.chain[0]).unwrap()
    }
}

#[tokio::test]
async fn a_certificate_is_recorded_and_gives_no_access_to_the_controllers() {
    let ca = TestCa::ready().await;
    let (proxy, key) = (ca.proxy_certificate().await, P256Key::generate().unwrap());
    let request = csr(&key);
    let issued = ca
        .authority
        .certify_application(&request, Some(&proxy), HOUR);
    let issued = issued.await.unwrap();
    assert_eq!(Some(issued.spiffe_id.as_str()), proxy.spiffe_id());
    assert!(issued.not_after <= now() + 3_600);
    let state = ca.cluster.current();
    let record = state.issuance().records_from(0).last().unwrap();
    assert_eq!(record.reason, format!("Workload API of {}", proxy.serial));

    let signed = xds_api::expired_renewal::message_to_sign(&request);
    let lapsed = LapsedCertificate {
        chain: issued.chain.iter().map(|der| der.to_vec().into()).collect(),
        signature: rcgen::SigningKey::sign(&key, &signed).unwrap().into(),
    };
    let verified = crate::identity::expired::verify(&lapsed, &request, &ca.server_tls, &[]);
    verified.unwrap_err();
    let certificate = RotatingCertificate::empty();
    certificate.set(issued.chain, key);
    handshake(&ca, roots(&ca), certificate).await.unwrap_err();
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn only_a_proxy_in_good_standing_gets_one_and_never_for_longer_than_its_own() {
    let ca = TestCa::ready().await;
    let (proxy, request) = (
        ca.proxy_certificate().await,
        csr(&P256Key::generate().unwrap()),
    );
    let certify = async |leaf| {
        ca.authority
            .certify_application(&request, leaf, 100 * HOUR)
            .await
    };
    assert_eq!(certify(None).await.unwrap_err(), IssueError::NoCredentials);
    assert!(certify(Some(&proxy)).await.unwrap().not_after <= now() + 24 * 3_600);

    ca.write(Command::Revoke(Revocation {
        subject: hex::encode(proxy.sha256),
        spiffe_id: proxy.spiffe_id().unwrap().to_owned(),
        reason: "stolen".to_owned(),
        expires_at: proxy.validity.not_after,
        ..Revocation::default()
    }));
    let revoked = certify(Some(&proxy)).await;
    assert!(
        matches!(revoked, Err(IssueError::Revoked(_))),
        "{revoked:?}"
    );
    ca.supervisor.stop().await;
}
