//! The `externalCA` section: the CA that signs the mesh's roots.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use maille_process::config::FieldReader;
use serde::Serialize;

use super::resolve::read_duration;
use super::subject::RequestSubject;
use controller_model::kinds::fields::key_url::KeyUrl;

const DAY: u64 = 86_400;
/// Each rotation outdates snapshots and join tokens, so it should be rare.
const LIFETIME: Duration = Duration::from_secs(365 * DAY);
/// A rotation takes up to two days, and starts when a third of the lifetime is left.
const LIFETIME_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(7 * DAY)..=Duration::from_secs(3_650 * DAY);
const RENEW_BEFORE_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(2 * DAY)..=*LIFETIME_RANGE.end();

/// The external CA, and the terms of its certificates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ExternalCaConfig {
    #[serde(flatten)]
    pub signer: SignerConfig,
    /// The lifetime to request.
    pub lifetime_seconds: u64,
    /// How long before its expiry a root is renewed. `None` means a third of its lifetime.
    pub renew_before_seconds: Option<u64>,
    /// The subject to request.
    pub subject: Option<RequestSubject>,
}

/// The kind of external CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum SignerConfig {
    Vault(VaultConfig),
    CertManager(CertManagerConfig),
}

/// A PKI secrets engine of Vault or OpenBao.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct VaultConfig {
    /// The server's URL, without a trailing slash.
    pub address: String,
    /// The API path below `/v1/`, which ends in `/sign-intermediate`.
    pub path: String,
    pub namespace: Option<String>,
    /// PEM certificates that are trusted besides the system's roots.
    pub ca_file: Option<PathBuf>,
    #[serde(flatten)]
    pub login: VaultLogin,
}

/// The credentials for Vault. Files are read for each request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum VaultLogin {
    TokenFile(PathBuf),
    AppRole {
        mount: String,
        role_id: String,
        secret_id_file: PathBuf,
    },
    /// The `kubernetes` and `jwt` methods have the same API.
    Jwt {
        mount: String,
        role: String,
        token_file: PathBuf,
    },
}

/// An issuer of cert-manager.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CertManagerConfig {
    pub name: String,
    pub kind: String,
    pub group: String,
    /// The namespace of the `CertificateRequest` objects. `None` means the controller's.
    pub namespace: Option<String>,
}

pub(super) fn read(
    file: &mut FieldReader,
    has_root: bool,
    has_kubernetes: bool,
) -> Option<ExternalCaConfig> {
    let mut fields = file.nonempty_mapping("externalCA")?;
    let reject = |text: &str| file.error("externalCA", text);
    if has_root {
        reject("conflicts with `root`; remove one of the two");
    }
    let lifetime = read_duration(&mut fields, "lifetime", LIFETIME_RANGE, "7d to 3650d");
    let lifetime = lifetime.unwrap_or(LIFETIME);
    let renew_before = read_duration(&mut fields, "renewBefore", RENEW_BEFORE_RANGE, "2d or more");
    if renew_before.is_some_and(|margin| margin >= lifetime) {
        fields.error("renewBefore", "must be less than `lifetime`");
    }
    let subject = fields.parse("subject", str::parse);
    let vault = fields.nonempty_mapping("vault");
    let cert_manager = fields.nonempty_mapping("certManager");
    fields.finish();
    let signer = match (vault, cert_manager) {
        (Some(vault), None) => SignerConfig::Vault(read_vault(vault)?),
        (None, Some(issuer)) => {
            if !has_kubernetes {
                reject("`certManager` requires the section `kubernetes`");
            }
            SignerConfig::CertManager(read_cert_manager(issuer)?)
        }
        _ => {
            reject("needs exactly one of `vault` and `certManager`; to sign by hand, omit it");
            return None;
        }
    };
    Some(ExternalCaConfig {
        signer,
        lifetime_seconds: lifetime.as_secs(),
        renew_before_seconds: renew_before.map(|margin| margin.as_secs()),
        subject,
    })
}

fn read_vault(mut fields: FieldReader) -> Option<VaultConfig> {
    let address = fields.required("address", "for example `https://vault.example.com:8200`");
    let address = address.and_then(|field| field.parse(parse_address));
    let path = fields.required("path", "for example `pki/root/sign-intermediate`");
    let path = path.and_then(|field| field.parse(parse_signing_path));
    let namespace = fields.parse("namespace", parse_path);
    let ca_file = fields.text("caFile").map(|field| field.value.into());
    let token = fields.text("tokenFile");
    let logins = [
        token.map(|field| Some(VaultLogin::TokenFile(field.value.into()))),
        fields.nonempty_mapping("appRole").map(read_app_role),
        fields.nonempty_mapping("jwt").map(read_jwt),
    ];
    let mut logins: Vec<_> = logins.into_iter().flatten().collect();
    if logins.len() != 1 {
        let text = "set exactly one of `tokenFile`, `appRole` and `jwt`";
        fields.error("tokenFile", text);
    }
    fields.finish();
    Some(VaultConfig {
        address: address?,
        path: path?,
        namespace,
        ca_file,
        login: logins.pop()??,
    })
}

fn read_app_role(mut fields: FieldReader) -> Option<VaultLogin> {
    let role_id = fields.required("roleId", "set it to the role's ID");
    let secret = fields.required("secretIdFile", "set it to a file with the secret ID");
    let mount = read_mount(&mut fields, "approle");
    fields.finish();
    Some(VaultLogin::AppRole {
        mount,
        role_id: role_id?.value,
        secret_id_file: secret?.value.into(),
    })
}

fn read_jwt(mut fields: FieldReader) -> Option<VaultLogin> {
    let role = fields.required("role", "set it to the name of the role in Vault");
    let token = fields.required("tokenFile", "set it to a file with the JWT");
    let mount = read_mount(&mut fields, "kubernetes");
    fields.finish();
    Some(VaultLogin::Jwt {
        mount,
        role: role?.value,
        token_file: token?.value.into(),
    })
}

/// Reads the mount of an auth method, with or without the `auth/` that Vault's tools show.
fn read_mount(fields: &mut FieldReader, default: &str) -> String {
    let mount = fields.parse("mount", parse_path);
    let mount = mount.as_deref().unwrap_or(default);
    mount.strip_prefix("auth/").unwrap_or(mount).to_owned()
}

fn read_cert_manager(mut fields: FieldReader) -> Option<CertManagerConfig> {
    let name = fields.required("name", "set it to the name of the issuer");
    let mut text = |name| fields.text(name).map(|field| field.value);
    let kind = text("kind").unwrap_or_else(|| "Issuer".to_owned());
    let group = text("group").unwrap_or_else(|| "cert-manager.io".to_owned());
    let namespace = text("namespace");
    fields.finish();
    Some(CertManagerConfig {
        name: name?.value,
        kind,
        group,
        namespace,
    })
}

fn parse_address(text: &str) -> Result<String, String> {
    match KeyUrl::parse(text) {
        Ok(url) if !url.target.contains('?') => Ok(text.trim_end_matches('/').to_owned()),
        _ => Err("must be a URL such as `https://vault.example.com:8200`".to_owned()),
    }
}

fn parse_path(text: &str) -> Result<String, String> {
    let path = text.trim_matches('/');
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_./".contains(c);
    if path.is_empty() || path.contains("..") || !path.chars().all(is_allowed) {
        return Err(format!("`{text}` is not a path in Vault"));
    }
    Ok(path.to_owned())
}

/// Rejects the endpoints of roles, which sign only leaves.
fn parse_signing_path(text: &str) -> Result<String, String> {
    let path = parse_path(text)?;
    if !path.ends_with("/sign-intermediate") {
        return Err(format!(
            "`{text}` cannot sign a CA; use `<mount>/root/sign-intermediate` or `<mount>/issuer/<name>/sign-intermediate`"
        ));
    }
    Ok(path.strip_prefix("v1/").unwrap_or(&path).to_owned())
}
