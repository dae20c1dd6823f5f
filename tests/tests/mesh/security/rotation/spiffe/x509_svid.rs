//! The requirements of X509-SVID for the certificates that the mesh issues and accepts.

use base64::prelude::{BASE64_STANDARD, Engine};
use maille_tests::identity::TestIdentity;
use rcgen::KeyUsagePurpose::{CrlSign, DigitalSignature, KeyCertSign};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, SanType};
use tokio::io::AsyncReadExt;
use x509_parser::prelude::{GeneralName, Pem};

use super::*;

const ID: &str = "spiffe://mesh.test/ns/shop/sa/web";

/// Checks sections 2 to 4. `leaf_id` is `None` for a signing certificate.
fn check_profile(der: &[u8], leaf_id: Option<&str>) -> anyhow::Result<()> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der)?;
    let names = certificate.subject_alternative_name()?.context("no SAN")?;
    let mut uris = names.value.general_names.clone();
    uris.retain(|it| matches!(it, GeneralName::URI(_)));
    assert_eq!(
        uris,
        [GeneralName::URI(leaf_id.unwrap_or("spiffe://mesh.test"))]
    );
    ensure!(names.critical || certificate.subject().iter().next().is_some());
    let constraints = certificate.basic_constraints()?.context("no constraints")?;
    let usage = certificate.key_usage()?.context("no key usage")?;
    let is_leaf = leaf_id.is_some();
    ensure!(usage.critical && usage.value.digital_signature() == is_leaf);
    ensure!(constraints.value.ca != is_leaf && usage.value.key_cert_sign() != is_leaf);
    if is_leaf {
        let extended = certificate.extended_key_usage()?.context("no EKU")?.value;
        ensure!(!usage.value.crl_sign() && extended.server_auth && extended.client_auth);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_issued_certificate_has_the_profile_of_an_svid() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let web = ApiSidecar::start(&cluster, SidecarSpec::client(NAMESPACE, "web"), json!({})).await?;
    web.fetch(cluster.path()).await?;
    let read = |name| std::fs::read(cluster.path().join(name));
    let chain = [read("svid.pem")?, read("bundle.pem")?].concat();
    for (depth, pem) in Pem::iter_from_buffer(&chain).enumerate() {
        check_profile(&pem?.contents, (depth == 0).then_some(ID))?;
    }
    let client = maille_tests::identity::obtain(&cluster, NAMESPACE, "client").await?;
    let controller = cluster.controllers[0].address("xds");
    for (server, alpn, id) in [
        (web.sidecar.mesh, "maille/1.1", ID),
        (controller, "h2", CONTROLLER_ID),
    ] {
        let tls = client.connect(server, "80.maille", alpn.as_bytes()).await?;
        let chain = tls.get_ref().1.peer_certificates().context("no chain")?;
        check_profile(&chain[0], Some(id))?;
    }
    Ok(())
}

/// Returns whether a server sends its HTTP/2 settings, rather than a TLS alert.
async fn accepts(server: SocketAddr, alpn: &[u8], client: &TestIdentity) -> anyhow::Result<bool> {
    let mut tls = client.connect(server, "80.maille", alpn).await?;
    Ok(tokio::time::timeout(STATUS_TIMEOUT, tls.read_u8())
        .await?
        .is_ok())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_needs_a_leaf_with_one_workload_id() -> anyhow::Result<()> {
    let (mut root, key) = (
        CertificateParams::default(),
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
    );
    root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    root.key_usages = vec![KeyCertSign, CrlSign];
    let files = tempfile::tempdir()?;
    let file = |name: &str| files.path().join(name);
    std::fs::write(file("root.crt"), root.self_signed(&key)?.pem())?;
    std::fs::write(file("root.key"), key.serialize_pem())?;
    rustix::fs::chmod(file("root.key"), 0o400.into())?;
    let section = json!({"certificate": file("root.crt"), "key": file("root.key")});
    let cluster = Cluster::bootstrap_with(1, |it| it["root"] = section.clone()).await?;
    let mut sidecar = Sidecar::start(&cluster, SidecarSpec::client(NAMESPACE, "db")).await?;
    sidecar.ready().await?;
    let issuer = Issuer::new(root, key);

    for (uris, usage, is_ca, is_valid) in [
        (&[ID][..], DigitalSignature, false, true),
        (&[ID], DigitalSignature, true, false),
        (&[ID], KeyCertSign, false, false),
        (&[ID], CrlSign, false, false),
        (&[], DigitalSignature, false, false),
        (&[ID, "https://mesh.test/"], DigitalSignature, false, false),
        (&["spiffe://mesh.test"], DigitalSignature, false, false),
        (
            &["https://mesh.test/ns/shop/sa/web"],
            DigitalSignature,
            false,
            false,
        ),
        (
            &["spiffe://other.test/ns/shop/sa/web"],
            DigitalSignature,
            false,
            false,
        ),
    ] {
        let case = format!("{uris:?}, {usage:?}, CA: {is_ca}");
        let (mut leaf, key) = (
            CertificateParams::default(),
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        );
        leaf.key_usages = vec![DigitalSignature, usage];
        leaf.is_ca = if is_ca {
            IsCa::Ca(BasicConstraints::Unconstrained)
        } else {
            IsCa::ExplicitNoCa
        };
        for uri in uris {
            leaf.subject_alt_names
                .push(SanType::URI((*uri).try_into()?));
        }
        let chain = [BASE64_STANDARD.encode(leaf.signed_by(&key, &issuer)?.der())];
        let key = BASE64_STANDARD.encode(key.serialize_der());
        let stored = json!({"account": "web", "chain": chain, "key": key});
        std::fs::write(file("client"), stored.to_string())?;
        let client = TestIdentity::load(&file("client"))?;
        ensure!(
            accepts(sidecar.mesh, b"maille/1.1", &client).await? == is_valid,
            "{case}"
        );
        // A controller admits anonymous connections, and so checks the ID in each RPC.
        if uris == [ID] {
            let controller = cluster.controllers[0].address("xds");
            ensure!(
                accepts(controller, b"h2", &client).await? == is_valid,
                "{case}"
            );
        }
    }
    Ok(())
}
