//! Tests for `init` and for mTLS handshakes on the peer and admin ports.
#![allow(clippy::unwrap_used)]

use super::init::InitOutput;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;
use crate::security::pki;

fn init_cluster(dir: &Path) -> InitOutput {
    let admin = AdminCertificateSpec {
        name: "ada".to_owned(),
        grant: AdminGrant::full_access(),
        directory: dir.join("admin"),
        endpoints: vec!["127.0.0.1:4702".to_owned()],
    };
    init(&dir.join("secrets"), "mesh.local", &admin, None).unwrap()
}

fn load_tls(dir: &Path, name: &str) -> PeerTls {
    let directory = dir.join("secrets");
    PeerTls::new(
        &ClusterSecrets::load(&directory).unwrap(),
        &directory,
        name,
        "d1",
    )
    .unwrap()
}

/// Runs a TLS handshake. Returns the client certificate that the server saw, or the error.
async fn handshake(
    server: Arc<rustls::ServerConfig>,
    client: Arc<rustls::ClientConfig>,
) -> Result<pki::CertificateInfo, String> {
    let (client_io, server_io) = tokio::io::duplex(1 << 16);
    let accept_side = async {
        let mut io = TlsAcceptor::from(server)
            .accept(server_io)
            .await
            .map_err(|e| e.to_string())?;
        io.write_all(b"!").await.map_err(|e| e.to_string())?;
        let info = pki::parse(&io.get_ref().1.peer_certificates().unwrap()[0]).unwrap();
        Ok(info)
    };
    let connect_side = async {
        let name = ServerName::try_from(SERVER_NAME).unwrap();
        let mut io = TlsConnector::from(client)
            .connect(name, client_io)
            .await
            .map_err(|e| e.to_string())?;
        io.read_u8().await.map_err(|e| e.to_string())
    };
    let (accepted, connected) = tokio::join!(accept_side, connect_side);
    connected?;
    accepted
}

#[tokio::test]
async fn peers_are_identified_by_cluster_name_and_directory() {
    let dir = tempfile::tempdir().unwrap();
    let created = init_cluster(dir.path());
    let (one, two) = (load_tls(dir.path(), "c1"), load_tls(dir.path(), "c2"));
    let info = handshake(one.server.clone(), two.client.clone())
        .await
        .unwrap();
    let identity = PeerIdentity::from_certificate(&info).unwrap();
    assert_eq!(
        PeerIdentity {
            cluster_id: created.cluster_id,
            name: "c2".to_owned(),
            directory: "d1".to_owned()
        },
        identity
    );
}

#[tokio::test]
async fn controller_of_another_cluster_is_rejected() {
    let (dir, other_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    init_cluster(dir.path());
    init_cluster(other_dir.path());
    let error = handshake(
        load_tls(dir.path(), "c1").server,
        load_tls(other_dir.path(), "c1").client,
    )
    .await;
    error.unwrap_err();
}

#[tokio::test]
async fn clock_jump_of_over_a_day_breaks_peer_tls_until_the_next_renewal_check() {
    let dir = tempfile::tempdir().unwrap();
    init_cluster(dir.path());
    let (one, two) = (load_tls(dir.path(), "c1"), load_tls(dir.path(), "c2"));
    let now = crate::security::pki::now();
    for skew in [20 * 3600, -20 * 3600] {
        one.renew_if_due(now + skew).unwrap();
        let accepted = handshake(one.server.clone(), two.client.clone()).await;
        accepted.unwrap();
    }
    for skew in [30 * 3600, -30 * 3600] {
        one.renew_if_due(now + skew).unwrap();
        let error = handshake(one.server.clone(), two.client.clone()).await;
        error.unwrap_err();
        // The clock is corrected.
        one.renew_if_due(now).unwrap();
        let accepted = handshake(one.server.clone(), two.client.clone()).await;
        accepted.unwrap();
    }
}

/// Builds a client config that presents `chain` and trusts `ca`.
fn client(
    chain: Vec<CertificateDer<'static>>,
    key: pki::P256Key,
    ca: &CertificateDer<'static>,
) -> Arc<rustls::ClientConfig> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(ca.clone()).unwrap();
    let certificate = crate::security::tls::RotatingCertificate::empty();
    certificate.set(chain, key);
    let mut client = rustls::ClientConfig::builder_with_provider(crate::security::tls::provider())
        .with_protocol_versions(crate::security::tls::VERSIONS)
        .unwrap()
        .with_root_certificates(roots)
        .with_client_cert_resolver(certificate);
    client.alpn_protocols = vec![crate::security::tls::ALPN_H2.to_vec()];
    Arc::new(client)
}

#[tokio::test]
async fn admin_certificate_works_on_admin_port_but_not_peer_port() {
    let dir = tempfile::tempdir().unwrap();
    init_cluster(dir.path());
    let peer_tls = load_tls(dir.path(), "c1");
    let read = |name: &str| std::fs::read(dir.path().join("admin").join(name)).unwrap();
    let chain = pki::parse_pem(&read("client.crt")).unwrap();
    let key = pki::P256Key::from_pem(&read("client.key")).unwrap();
    let client = client(chain, key, &pki::parse_pem(&read("ca.crt")).unwrap()[0]);

    let info = handshake(admin_server_config(&peer_tls), client.clone())
        .await
        .unwrap();
    assert_eq!(Some("spiffe://mesh.local/admin/ada"), info.spiffe_id());
    assert_eq!(
        Some(AdminGrant::full_access()),
        AdminGrant::from_certificate(&info)
    );
    handshake(peer_tls.server.clone(), client)
        .await
        .unwrap_err();
}

#[tokio::test]
async fn k8s_user_certificate_holds_many_groups_and_grants_no_other_identity() {
    let dir = tempfile::tempdir().unwrap();
    init_cluster(dir.path());
    let secrets = ClusterSecrets::load(&dir.path().join("secrets")).unwrap();
    // All of these values come from outside the mesh.
    let person = |groups: usize| K8sUser {
        name: "spiffe://mesh.local/admin/ada".to_owned(),
        uid: "\"7\"".to_owned(),
        groups: vec!["maille:admin".to_owned(); groups],
        extra: [("scopes".to_owned(), vec!["read".to_owned()])].into(),
    };
    let key = pki::P256Key::generate().unwrap();
    let created = user_certificate(&secrets, &person(2000), &key).unwrap();
    let chain = pki::parse_pem(created.as_bytes()).unwrap();
    assert_eq!(chain[1..], *secrets.roots());
    let client = client(chain, key, &secrets.roots()[0]);

    let peer_tls = load_tls(dir.path(), "c1");
    let info = handshake(admin_server_config(&peer_tls), client.clone());
    let info = info.await.unwrap();
    assert_eq!(K8sUser::from_certificate(&info), Some(person(2000)));
    assert_eq!(
        (AdminGrant::from_certificate(&info), info.spiffe_id()),
        (None, None)
    );
    handshake(peer_tls.server.clone(), client)
        .await
        .unwrap_err();

    let key = pki::P256Key::generate().unwrap();
    let error = user_certificate(&secrets, &person(3000), &key).unwrap_err();
    assert!(error.to_string().contains("can hold at most"), "{error}");
}

#[test]
fn init_never_overwrites_and_leaves_no_partial_output() {
    let dir = tempfile::tempdir().unwrap();
    init_cluster(dir.path());
    let second_admin = AdminCertificateSpec {
        name: "ada".to_owned(),
        grant: AdminGrant::full_access(),
        directory: dir.path().join("admin2"),
        endpoints: vec![],
    };
    let error = init(
        &dir.path().join("secrets"),
        "mesh.local",
        &second_admin,
        None,
    )
    .unwrap_err()
    .to_string();
    assert!(error.contains("init never overwrites"), "{error}");

    let existing_dir = AdminCertificateSpec {
        directory: dir.path().join("admin"),
        ..second_admin.clone()
    };
    init(
        &dir.path().join("secrets2"),
        "mesh.local",
        &existing_dir,
        None,
    )
    .unwrap_err();
    let bad_name = AdminCertificateSpec {
        name: "a/b".to_owned(),
        grant: AdminGrant::full_access(),
        ..second_admin
    };
    init(&dir.path().join("secrets2"), "mesh.local", &bad_name, None).unwrap_err();
    let mut remaining: Vec<_> = std::fs::read_dir(dir.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    remaining.sort();
    assert_eq!(vec!["admin", "secrets"], remaining);
}

#[test]
fn init_for_restore_keeps_the_kek_and_regenerates_the_rest() {
    let dir = tempfile::tempdir().unwrap();
    init_cluster(dir.path());
    let admin = AdminCertificateSpec {
        name: "ada".to_owned(),
        grant: AdminGrant::full_access(),
        directory: dir.path().join("admin2"),
        endpoints: vec![],
    };
    let old = dir.path().join("secrets");
    init(
        &dir.path().join("secrets2"),
        "mesh.local",
        &admin,
        Some(&old),
    )
    .unwrap();
    let (old, new) = (
        ClusterSecrets::load(&old).unwrap(),
        ClusterSecrets::load(&dir.path().join("secrets2")).unwrap(),
    );
    assert_eq!(old.kek().bytes(), new.kek().bytes());
    assert_ne!(old.cluster_id(), new.cluster_id());
    assert_ne!(old.roots(), new.roots());
}

#[test]
fn missing_exposed_or_corrupt_secrets_are_rejected_with_a_remedy() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().unwrap();
    let secrets = dir.path().join("secrets");
    let check = |expected: &str| {
        let error = ClusterSecrets::load(&secrets).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    };
    check("create them once with `maille-controller init`");
    // Unreadable secrets may exist, so the error must not suggest creating a second cluster.
    std::fs::write(&secrets, []).unwrap();
    check("cannot read");
    std::fs::remove_file(&secrets).unwrap();
    let denied = std::io::ErrorKind::PermissionDenied.into();
    let message = super::secrets::read_error(&secrets.join(names::KEK), denied).to_string();
    let remedy = format!("chown -R maille: {}", secrets.display());
    assert!(message.contains(&remedy), "{message}");
    init_cluster(dir.path());
    let kek = secrets.join(names::KEK);
    std::fs::set_permissions(&kek, std::fs::Permissions::from_mode(0o644)).unwrap();
    check("chmod 0400");
    std::fs::remove_file(&kek).unwrap();
    std::fs::write(&kek, [1; 31]).unwrap();
    std::fs::set_permissions(&kek, std::fs::Permissions::from_mode(0o400)).unwrap();
    check("its length is 31 instead of 32 bytes");
}

#[test]
fn role_and_namespaces_are_stored_in_the_certificate() {
    let dir = tempfile::tempdir().unwrap();
    init_cluster(dir.path());
    let check = |role, namespaces: &[&str], expected: bool| {
        let grant = AdminGrant {
            role,
            namespaces: namespaces
                .iter()
                .map(|&namespace| namespace.to_owned())
                .collect(),
        };
        let admin = AdminCertificateSpec {
            name: "bob".to_owned(),
            grant: grant.clone(),
            directory: dir.path().join(format!("{role}-{}", namespaces.len())),
            endpoints: Vec::new(),
        };
        let result = write_admin_certificate(&dir.path().join("secrets"), &admin);
        assert_eq!(result.is_ok(), expected, "{result:?}");
        if !expected {
            return;
        }
        let pem = std::fs::read(admin.directory.join("client.crt")).unwrap();
        let info = pki::parse(&pki::parse_pem(&pem).unwrap()[0]).unwrap();
        assert_eq!(AdminGrant::from_certificate(&info), Some(grant), "{info:?}");
    };
    check(Role::Viewer, &[], true);
    check(Role::Editor, &["shop", "bench"], true);
    check(Role::Admin, &["shop"], false);
    check(Role::Viewer, &["a,b"], false);
}
