//! Keys that are wrong, and certificates that are about to expire.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use maille_tests::check::Checker;
use maille_tests::cluster::{Cluster, TRUST_DOMAIN};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType, date_time_ymd,
};
use serde_json::json;

/// Less than the 30 days of warning, and more than the lifetime of an issuing certificate.
const SHORT_LIFETIME: Duration = Duration::from_secs(20 * 24 * 3600);

fn short_lived() -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(Vec::new())?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
    params.not_after = date_time_ymd(1970, 1, 1) + now + SHORT_LIFETIME;
    Ok(params)
}

/// Creates a file, or replaces a read-only one.
fn replace(path: &Path, contents: impl AsRef<[u8]>) -> anyhow::Result<()> {
    let new = path.with_extension("new");
    std::fs::write(&new, contents)?;
    std::fs::set_permissions(&new, PermissionsExt::from_mode(0o400))?;
    Ok(std::fs::rename(new, path)?)
}

fn write_short_lived_root(directory: &Path) -> anyhow::Result<()> {
    let (mut params, key) = (
        short_lived()?,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
    );
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    replace(&directory.join("root.crt"), params.self_signed(&key)?.pem())?;
    replace(&directory.join("root.key"), key.serialize_pem())
}

fn shorten_admin_certificate(cluster: &Cluster) -> anyhow::Result<()> {
    let secret = |name: &str| std::fs::read_to_string(cluster.path().join("secrets").join(name));
    let ca_key = KeyPair::from_pem(&secret("peer-ca.key")?)?;
    let issuer = Issuer::from_ca_cert_pem(&secret("peer-ca.crt")?, ca_key)?;
    let (mut params, key) = (
        short_lived()?,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
    );
    let id = format!("spiffe://{TRUST_DOMAIN}/admin/admin");
    params.subject_alt_names = vec![SanType::URI(id.try_into()?)];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let name = &mut params.distinguished_name;
    name.push(DnType::OrganizationName, "maille:admin");
    let admin = cluster.credentials.directory();
    let certificate = params.signed_by(&key, &issuer)?;
    replace(&admin.join("client.crt"), certificate.pem())?;
    replace(&admin.join("client.key"), key.serialize_pem())
}

#[tokio::test(flavor = "multi_thread")]
async fn expiring_certificates_and_a_wrong_key_are_reported() -> anyhow::Result<()> {
    let files = tempfile::tempdir()?;
    write_short_lived_root(files.path())?;
    let [certificate, key] = ["root.crt", "root.key"].map(|name| files.path().join(name));
    let root = json!({"certificate": certificate, "key": key});
    let mut cluster = Cluster::bootstrap_with(1, |config| config["root"] = root.clone()).await?;
    let check = Checker::for_hosts(&cluster);
    let report = check.fails("roots-valid", &["maille ca rotate"]).await?;
    report.expect("keys-unsealed", "ok", &[])?;
    report.expect("administrator-valid", "ok", &[])?;

    shorten_admin_certificate(&cluster)?;
    check.warns("administrator-valid", &["expires on"]).await?;

    cluster.stop(0).await?;
    replace(&cluster.path().join("secrets/kek"), [7; 32])?;
    cluster.start(0)?;
    let words = ["c1 cannot decrypt the root key", "key-encryption key"];
    check.fails("keys-unsealed", &words).await.map(drop)
}
