//! A client that signs its own certificates with stolen keys, and trusts any server.

use maille_tests::identity::TestIdentity;
use rcgen::{Certificate, CertificateParams, DnType, Issuer, KeyPair, SanType};
use tonic::transport::Channel;

use super::*;

/// Signs a certificate for `uri` with the CA in the files `CA.crt` and `CA.key`.
fn forge(ca: &Path, uri: &str) -> anyhow::Result<TestIdentity> {
    sign(&read_issuer(ca)?, None, uri)
}

/// Like [`forge`], through an intermediate that names the mesh of the certificate `genuine`.
/// Controllers refuse any other as that of another mesh.
pub(super) fn forge_workload(
    root: &Path,
    genuine: &[u8],
    uri: &str,
) -> anyhow::Result<TestIdentity> {
    let (_, leaf) = x509_parser::parse_x509_certificate(genuine)?;
    let unit = leaf.issuer().iter_organizational_unit().next();
    let mesh = unit.context("the issuer names no mesh")?.as_str()?;
    let (key, mut params) = (
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        CertificateParams::default(),
    );
    params
        .distinguished_name
        .push(DnType::OrganizationalUnitName, mesh);
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Constrained(0));
    params.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign];
    let intermediate = params.signed_by(&key, &read_issuer(root)?)?;
    sign(&Issuer::new(params, key), Some(intermediate), uri)
}

fn read_issuer(ca: &Path) -> anyhow::Result<Issuer<'static, KeyPair>> {
    let read = |extension| std::fs::read_to_string(ca.with_extension(extension));
    let key = KeyPair::from_pem(&read("key")?)?;
    Ok(Issuer::from_ca_cert_pem(&read("crt")?, key)?)
}

fn sign(
    issuer: &Issuer<'_, KeyPair>,
    intermediate: Option<Certificate>,
    uri: &str,
) -> anyhow::Result<TestIdentity> {
    let (key, mut params) = (
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        CertificateParams::default(),
    );
    params
        .distinguished_name
        .push(DnType::CommonName, "shop/intruder");
    params
        .distinguished_name
        .push(DnType::OrganizationName, "maille:admin");
    params.subject_alt_names.push(SanType::URI(uri.try_into()?));
    params.key_usages = vec![rcgen::KeyUsagePurpose::DigitalSignature];
    let certificates = std::iter::once(params.signed_by(&key, issuer)?).chain(intermediate);
    let chain = certificates.map(|it| it.der().to_vec().into()).collect();
    TestIdentity::new(
        "intruder",
        api::CertifyResponse {
            chain,
            ..Default::default()
        },
        &key,
    )
}

/// The holder of a copy of the cluster's secrets.
pub(super) struct Intruder {
    administrator: TestIdentity,
    controller: TestIdentity,
    cluster_id: String,
}

/// Connections to the first controller's admin port and peer port, if they were established.
pub(super) type Connections = [Option<Channel>; 2];

impl Intruder {
    pub(super) fn new(secrets: &Path) -> anyhow::Result<Self> {
        let cluster_id = std::fs::read_to_string(secrets.join("cluster-id"))?
            .trim()
            .to_owned();
        let ca = secrets.join("peer-ca");
        Ok(Self {
            administrator: forge(&ca, "spiffe://mesh.test/admin/intruder")?,
            controller: forge(&ca, &format!("maille-peer://{cluster_id}/intruder/1"))?,
            cluster_id,
        })
    }

    pub(super) async fn connect(&self, cluster: &Cluster) -> anyhow::Result<Connections> {
        let address = |port| cluster.controllers[0].address(port);
        let admin = identity::channel(self.administrator.tls(b"h2")?, address("admin"));
        let peer = identity::channel(self.controller.tls(b"h2")?, address("peers"));
        Ok([admin.await.ok(), peer.await.ok()])
    }

    /// Returns whether each port serves a call.
    pub(super) async fn accepted(&self, [admin, peer]: &Connections) -> [bool; 2] {
        let as_administrator = async {
            let mut client = api::admin_client::AdminClient::new(admin.clone()?);
            client.members(api::MembersRequest {}).await.ok()
        };
        let as_controller = async {
            let hello = api::HelloRequest {
                cluster_id: self.cluster_id.clone(),
                ..Default::default()
            };
            api::peer_client::PeerClient::new(peer.clone()?)
                .hello(hello)
                .await
                .ok()
        };
        [
            as_administrator.await.is_some(),
            as_controller.await.is_some(),
        ]
    }

    /// Returns whether both ports reject a new connection.
    pub(super) async fn is_locked_out(&self, cluster: &Cluster) -> anyhow::Result<bool> {
        Ok(self.accepted(&self.connect(cluster).await?).await == [false; 2])
    }
}
