//! JSON Web Key Sets (RFC 7517), and the rules for tokens that all proxies share.
//!
//! Only public signature keys are kept. Each has exactly one algorithm, so that a token cannot
//! choose how its signature is checked (RFC 8725 §3.1).

mod claims;

pub use claims::{ClaimPattern, MAX_CLAIM_DOTS, SPACE_SEPARATED_CLAIMS, claim_paths};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The size limit of a token, which bounds the work and memory that one request can cause.
/// Entra ID's tokens have up to 200 groups, and then take about 12 KiB.
pub const MAX_TOKEN_BYTES: usize = 32 * 1024;
/// The tolerance for `exp` and `nbf`, which is Envoy's default.
pub const CLOCK_SKEW_SECONDS: u32 = 60;
/// The standard claim for scopes (RFC 8693 §4.2).
pub const SCOPE_CLAIM: &str = "scope";
/// The reason for skipping a key that must stay secret.
pub const SECRET_KEY: &str = "is a private or symmetric key; use a public key";
/// The limit on the keys of a set, which every proxy of a protected workload receives.
const MAX_KEYS: usize = 64;
/// Fits a hash, a UUID or a URL.
const MAX_KEY_ID_BYTES: usize = 256;
/// The first is the default.
const RSA_ALGORITHMS: [&str; 6] = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"];

/// A public key. The fields have their names from RFC 7517 and RFC 7518, and are empty if absent.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Jwk {
    /// The key ID.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub kid: String,
    /// `RSA`, `EC` or `OKP`.
    pub kty: String,
    /// The only algorithm that the key verifies.
    pub alg: String,
    /// The curve.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub crv: String,
    /// The RSA modulus, in base64url.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub n: String,
    /// The RSA exponent, in base64url.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub e: String,
    /// The x coordinate, or the Ed25519 key, in base64url.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub x: String,
    /// The y coordinate, in base64url.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub y: String,
}

/// The usable keys of a JWK Set, in canonical form and order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct JwkSet {
    /// At least one.
    pub keys: Vec<Jwk>,
    /// The position of each unusable key, with the reason.
    #[serde(skip)]
    pub skipped: Vec<(usize, &'static str)>,
}

/// The reason why a document has no usable keys. It never quotes the document.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JwkSetError {
    /// The document is not JSON, or has no keys.
    #[error("expected a JWK Set: a JSON object with a list of `keys` that is not empty")]
    Malformed,
    /// All keys were skipped, the first for this reason.
    #[error("the JWK Set has no usable key; the first one {0}")]
    Unusable(&'static str),
    /// The document has too many keys.
    #[error("the JWK Set has more than {MAX_KEYS} keys")]
    TooLarge,
}

impl JwkSet {
    /// Parses a JWK Set, and skips the keys that it cannot use (RFC 7517 §5).
    pub fn parse(json: &[u8]) -> Result<Self, JwkSetError> {
        let document: Value = serde_json::from_slice(json).map_err(|_| JwkSetError::Malformed)?;
        let listed = document["keys"].as_array().ok_or(JwkSetError::Malformed)?;
        if listed.len() > MAX_KEYS {
            return Err(JwkSetError::TooLarge);
        }
        let (mut keys, mut skipped) = (Vec::new(), Vec::new());
        for (index, key) in listed.iter().enumerate() {
            match parse_key(key) {
                Ok(key) => keys.push(key),
                Err(reason) => skipped.push((index, reason)),
            }
        }
        if keys.is_empty() {
            return Err(match skipped.first() {
                Some(&(_, reason)) => JwkSetError::Unusable(reason),
                None => JwkSetError::Malformed,
            });
        }
        keys.sort();
        keys.dedup();
        Ok(Self { keys, skipped })
    }

    /// Returns the canonical JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a key has only strings, so it always serializes")
    }
}

/// Returns a key in canonical form, or the end of a sentence that says why it is unusable.
fn parse_key(value: &Value) -> Result<Jwk, &'static str> {
    let mut fields = value.as_object().ok_or("is not a JWK")?.clone();
    // Some issuers write absent fields as null.
    fields.retain(|_, field| !field.is_null());
    if fields.contains_key("d") || fields.contains_key("k") {
        return Err(SECRET_KEY);
    }
    // Some issuers list the operation of the private key.
    let verifies = |list: &Vec<Value>| list.iter().any(|it| it == "verify" || it == "sign");
    let operations = fields.get("key_ops").and_then(Value::as_array);
    if fields.get("use").is_some_and(|usage| usage != "sig") || !operations.is_none_or(verifies) {
        return Err("is not a signature key");
    }
    let given = Jwk::deserialize(Value::Object(fields)).map_err(|_| "is not a JWK")?;
    if given.kid.len() > MAX_KEY_ID_BYTES {
        return Err("has a `kid` that is too long");
    }
    let (material, algorithms) = match (&*given.kty, &*given.crv) {
        ("RSA", _) => (rsa_key(&given)?, &RSA_ALGORITHMS[..]),
        ("EC", "P-256") => (curve_key(&given, 32, 32)?, &["ES256"][..]),
        ("EC", "P-384") => (curve_key(&given, 48, 48)?, &["ES384"][..]),
        ("OKP", "Ed25519") => (curve_key(&given, 32, 0)?, &["EdDSA"][..]),
        _ => return Err("is not an RSA, P-256, P-384 or Ed25519 key"),
    };
    let alg = match given.alg.as_str() {
        "" => algorithms[0],
        // The name since RFC 9864.
        "Ed25519" if given.kty == "OKP" => algorithms[0],
        alg if algorithms.contains(&alg) => alg,
        _ => return Err("has an `alg` that does not suit its type"),
    };
    Ok(Jwk {
        alg: alg.to_owned(),
        kid: given.kid.clone(),
        kty: given.kty.clone(),
        ..material
    })
}

fn rsa_key(given: &Jwk) -> Result<Jwk, &'static str> {
    // Some issuers add a leading zero, which the verifier would reject.
    let integer = |text: &str| {
        let bytes = decode(text)?.into_iter();
        Ok::<Vec<u8>, &'static str>(bytes.skip_while(|byte| *byte == 0).collect())
    };
    let (modulus, exponent) = (integer(&given.n)?, integer(&given.e)?);
    if !(256..=1024).contains(&modulus.len()) {
        return Err("has a modulus outside 2048 to 8192 bits");
    }
    // Envoy accepts no other exponents.
    if !matches!(exponent[..], [1, 0, 1] | [3]) {
        return Err("has an exponent other than 65537 or 3");
    }
    Ok(Jwk {
        n: URL_SAFE_NO_PAD.encode(modulus),
        e: URL_SAFE_NO_PAD.encode(exponent),
        ..Jwk::default()
    })
}

fn curve_key(given: &Jwk, x_bytes: usize, y_bytes: usize) -> Result<Jwk, &'static str> {
    let (x, y) = (decode(&given.x)?, decode(&given.y)?);
    if x.len() != x_bytes || y.len() != y_bytes {
        return Err("has coordinates of the wrong length");
    }
    Ok(Jwk {
        crv: given.crv.clone(),
        x: URL_SAFE_NO_PAD.encode(x),
        y: URL_SAFE_NO_PAD.encode(y),
        ..Jwk::default()
    })
}

fn decode(text: &str) -> Result<Vec<u8>, &'static str> {
    let decoded = URL_SAFE_NO_PAD.decode(text.trim_end_matches('='));
    decoded.map_err(|_| "has a field that is not base64url")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Checks the algorithm of a key, or the error.
    #[track_caller]
    fn check(key: Value, expected: &str) {
        let found = match JwkSet::parse(json!({"keys": [key]}).to_string().as_bytes()) {
            Ok(set) => {
                assert_eq!(JwkSet::parse(set.to_json().as_bytes()).as_ref(), Ok(&set));
                set.keys[0].alg.clone()
            }
            Err(error) => error.to_string(),
        };
        assert!(found.contains(expected), "{found}");
    }

    #[test]
    fn each_public_key_has_one_algorithm() {
        let bytes = |length: usize| URL_SAFE_NO_PAD.encode(vec![0xc1_u8; length]);
        let rsa = |size: usize, alg: &str| json!({"kty": "RSA", "n": bytes(size), "e": "AQAB", "alg": alg});
        let curve = |crv: &str| json!({"kty": "EC", "crv": crv, "x": bytes(32), "y": bytes(32)});
        check(rsa(256, ""), "RS256");
        check(rsa(256, "PS384"), "PS384");
        check(rsa(256, "HS256"), "does not suit");
        check(rsa(256, "none"), "does not suit");
        check(rsa(128, ""), "2048 to 8192");
        check(curve("P-256"), "ES256");
        check(curve("P-384"), "wrong length");
        check(curve("P-521"), "is not an RSA");
        check(
            json!({"kty": "OKP", "crv": "Ed25519", "x": bytes(32), "d": null}),
            "EdDSA",
        );
        check(json!({"kty": "oct", "k": bytes(32)}), "symmetric");
        check(json!({"kty": "RSA", "d": bytes(256)}), "private");
        check(json!({"kty": "RSA", "use": "enc"}), "not a signature key");
        let mut key = rsa(256, "");
        key["key_ops"] = json!(["verify"]);
        check(key.clone(), "RS256");
        key["key_ops"] = json!(["encrypt", "wrapKey"]);
        check(key, "not a signature key");
        check(
            json!({"kty": "OKP", "crv": "Ed25519", "x": bytes(32), "alg": "Ed25519"}),
            "EdDSA",
        );
        check(json!(7), "not a JWK");
    }
}
