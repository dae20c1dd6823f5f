//! The `/certificates` page: public details of the current certificate and the trust roots.

use aws_lc_rs::digest::{SHA256, digest};
use jiff::Timestamp;
use proxy_control::identity::{Credentials, trust_domain};
use serde_json::{Value, json};
use x509_parser::prelude::{FromDer, X509Certificate};

/// Renders the credentials as JSON, without the private key.
pub(super) fn certificates(credentials: Option<&Credentials>) -> Value {
    let Some(current) = credentials else {
        return Value::Null;
    };
    json!({
        "identity": current.certified_identity(),
        "trustDomain": trust_domain(current.certified_identity()),
        "notBefore": time(current.not_before),
        "notAfter": time(current.not_after),
        "renewAt": time(current.renew_at),
        "chain": current.chain.iter().map(|der| describe(der)).collect::<Vec<_>>(),
        "roots": current.roots.iter().map(|der| describe(der)).collect::<Vec<_>>(),
    })
}

fn describe(der: &[u8]) -> Value {
    let fingerprint = hex::encode(digest(&SHA256, der));
    let Ok((_, parsed)) = X509Certificate::from_der(der) else {
        return json!({ "sha256": fingerprint, "problem": "cannot be read" });
    };
    let validity = parsed.validity();
    json!({
        "sha256": fingerprint,
        "subject": parsed.subject().to_string(),
        "issuer": parsed.issuer().to_string(),
        "serial": parsed.raw_serial_as_string(),
        "notBefore": time(validity.not_before.timestamp()),
        "notAfter": time(validity.not_after.timestamp()),
    })
}

/// Formats Unix seconds as RFC 3339.
fn time(seconds: i64) -> Option<String> {
    let time = Timestamp::from_second(seconds).ok()?;
    Some(time.to_string())
}
