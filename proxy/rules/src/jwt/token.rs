//! Checks one token: its issuer, times, signature, audience and type.

use super::{Claims, KeyRefreshQueue};
use crate::serialize::readable;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use http::{HeaderName, HeaderValue};
use jsonwebtoken::errors::Error;
use jsonwebtoken::{Algorithm, DecodingKey, crypto};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use xds_api::jwt::{CLOCK_SKEW_SECONDS, Jwk, JwkSet, MAX_TOKEN_BYTES};

/// The keys that are tried for one token. A token without a key ID would otherwise cost a signature
/// check for every key of its issuer.
const MAX_CANDIDATE_KEYS: usize = 8;

/// An issuer whose tokens are accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TrustedIssuer {
    /// The `iss` claim.
    pub issuer: String,
    /// The accepted audiences.
    pub audiences: Vec<String>,
    /// The claims, one of which must have an accepted audience. Empty means `aud`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub audience_claims: Vec<String>,
    /// The accepted media types in `typ`, each with its `/`. Empty means any, or none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub token_types: Vec<String>,
    /// Empty until the leader has fetched the keys.
    pub keys: Vec<Jwk>,
    /// Whether the leader can fetch newer keys.
    pub is_fetched: bool,
}

/// A request header that holds a claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct ClaimHeader {
    /// The name of the claim.
    pub claim: String,
    /// The name of the header.
    #[serde(serialize_with = "readable")]
    pub header: HeaderName,
}

/// The reason why a request has no claims.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenError {
    /// The request has no bearer token.
    Missing,
    /// The token exceeds the size limit.
    TooLarge,
    /// The token is not a signed JWT with `exp`, or the request has several.
    Malformed,
    /// The policy does not list the token's issuer.
    UnknownIssuer,
    /// The issuer has no key with the token's key ID.
    UnknownKey,
    /// The signature is wrong, or its algorithm is not that of the key.
    BadSignature,
    /// The token has none of the accepted audiences.
    WrongAudience,
    /// The token has none of the accepted types.
    WrongType,
    /// `exp` has passed.
    Expired,
    /// `nbf` has not been reached.
    NotYetValid,
}

impl TokenError {
    /// Returns the message for the client.
    pub fn message(self) -> &'static str {
        match self {
            Self::Missing => "the request needs a bearer token",
            Self::TooLarge => "the token is too large",
            Self::Malformed => "expected one signed JWT with an expiry time",
            Self::UnknownIssuer => "the token's issuer is not accepted",
            Self::UnknownKey => "the token's key is unknown",
            Self::BadSignature => "the token's signature or algorithm is invalid",
            Self::WrongAudience => "the token's audience is not accepted",
            Self::WrongType => "the token's type is not accepted",
            Self::Expired => "the token has expired",
            Self::NotYetValid => "the token is not yet valid",
        }
    }
}

/// The `nbf` and `exp` of a token, in Unix seconds.
#[derive(Clone, Copy)]
pub(super) struct ValidityPeriod {
    not_before: f64,
    expires: f64,
}

impl ValidityPeriod {
    fn parse(payload: &Map<String, Value>) -> Option<Self> {
        Some(Self {
            not_before: payload.get("nbf").map_or(Some(0.0), Value::as_f64)?,
            expires: payload.get("exp")?.as_f64()?,
        })
    }

    /// Returns the first second at which the token is rejected.
    pub(super) fn rejected_from(self) -> i64 {
        (self.expires + f64::from(CLOCK_SKEW_SECONDS) + 1.0) as i64
    }

    pub(super) fn check(self, now: i64) -> Result<(), TokenError> {
        let (now, skew) = (now as f64, f64::from(CLOCK_SKEW_SECONDS));
        if now > self.expires + skew {
            Err(TokenError::Expired)
        } else if now + skew < self.not_before {
            Err(TokenError::NotYetValid)
        } else {
            Ok(())
        }
    }
}

/// A token whose issuer, signature and audience are valid.
pub(super) struct VerifiedToken {
    pub(super) validity: ValidityPeriod,
    pub(super) claims: Claims,
    pub(super) headers: Vec<(HeaderName, HeaderValue)>,
}

/// The fields of a token's header that verification needs. Issuers add others of any type.
#[derive(Deserialize)]
struct JoseHeader {
    alg: String,
    kid: Option<String>,
    /// Any value passes unless the policy requires a type.
    typ: Option<Value>,
    /// Extensions that the verifier must understand (RFC 7515 §4.1.11). It knows none.
    crit: Option<IgnoredAny>,
}

/// A token in compact serialization (RFC 7515 §7.1).
struct SignedToken<'a> {
    header: JoseHeader,
    /// The encoded header and payload.
    message: &'a str,
    signature: &'a str,
}

impl<'a> SignedToken<'a> {
    /// Parses a token, and also returns its unverified payload.
    fn parse(token: &'a [u8]) -> Option<(Self, Map<String, Value>)> {
        fn decode<T: DeserializeOwned>(part: &str) -> Option<T> {
            serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
        }
        let (message, signature) = str::from_utf8(token).ok()?.rsplit_once('.')?;
        let (header, payload) = message.split_once('.')?;
        let header = decode(header).filter(|it: &JoseHeader| it.alg != "none" && it.crit.is_none());
        let token = Self {
            header: header?,
            message,
            signature,
        };
        Some((token, decode(payload)?))
    }

    /// Checks the signature. The token can select a key, but not an algorithm.
    fn is_signed_by(&self, key: &Jwk) -> Result<bool, Error> {
        let algorithm = match self.header.alg.as_str() {
            // The name since RFC 9864.
            "Ed25519" => "EdDSA",
            name => name,
        };
        if algorithm != key.alg {
            return Ok(false);
        }
        let public_key = match key.kty.as_str() {
            "RSA" => DecodingKey::from_rsa_components(&key.n, &key.e)?,
            "EC" => DecodingKey::from_ec_components(&key.x, &key.y)?,
            _ => DecodingKey::from_ed_components(&key.x)?,
        };
        let (message, algorithm) = (self.message.as_bytes(), algorithm.parse::<Algorithm>()?);
        crypto::verify(self.signature, message, &public_key, algorithm)
    }
}

/// The contents of a token whose signature was not checked. They only explain a rejection.
#[derive(Debug)]
pub struct UnverifiedToken {
    /// The `kid` header.
    pub key_id: Option<String>,
    /// The `typ` header.
    pub token_type: Option<String>,
    /// The payload.
    pub payload: Map<String, Value>,
}

impl UnverifiedToken {
    pub(super) fn parse(token: &[u8]) -> Option<Self> {
        let (SignedToken { header, .. }, payload) = SignedToken::parse(token)?;
        let token_type = header.typ.as_ref().and_then(Value::as_str);
        Some(Self {
            token_type: token_type.map(str::to_owned),
            key_id: header.kid,
            payload,
        })
    }
}

/// Verifies a token at `now`, in Unix seconds.
pub(super) fn verify(
    token: &[u8],
    issuers: &[TrustedIssuer],
    claim_headers: &[ClaimHeader],
    now: i64,
    refresh: &KeyRefreshQueue,
) -> Result<VerifiedToken, TokenError> {
    // Until the signature is checked, the payload serves only to select the issuer and to reject.
    let (token, payload) = SignedToken::parse(token).ok_or(TokenError::Malformed)?;
    let name = payload.get("iss").and_then(Value::as_str);
    let issuer = issuers.iter().find(|it| Some(it.issuer.as_str()) == name);
    let issuer = issuer.ok_or(TokenError::UnknownIssuer)?;
    let validity = ValidityPeriod::parse(&payload).ok_or(TokenError::Malformed)?;
    // An expired token may well have a retired key, which is no reason for a refresh.
    validity.check(now)?;
    let result = issuer.check_signature(&token);
    // The leader keeps retrying by itself until an issuer has keys.
    if result == Err(TokenError::UnknownKey) && issuer.is_fetched && !issuer.keys.is_empty() {
        refresh.push(&issuer.issuer);
    }
    result?;
    if !issuer.has_audience(&payload) {
        return Err(TokenError::WrongAudience);
    }
    if !issuer.has_type(token.header.typ.as_ref().and_then(Value::as_str)) {
        return Err(TokenError::WrongType);
    }
    VerifiedToken::new(payload, validity, claim_headers)
}

/// Verifies a token outside a request, for one issuer and audience. `now` is in Unix seconds.
pub fn verify_for(
    token: &str,
    issuer: &str,
    audience: &str,
    keys: JwkSet,
    now: i64,
) -> Result<Claims, TokenError> {
    if token.len() > MAX_TOKEN_BYTES {
        return Err(TokenError::TooLarge);
    }
    let issuer = TrustedIssuer {
        issuer: issuer.to_owned(),
        audiences: vec![audience.to_owned()],
        audience_claims: Vec::new(),
        token_types: Vec::new(),
        keys: keys.keys,
        is_fetched: false,
    };
    let unused = KeyRefreshQueue::default();
    Ok(verify(token.as_bytes(), &[issuer], &[], now, &unused)?.claims)
}

/// Checks the claims of a token whose signature, times and type are taken to be valid. The first
/// issuer and its first audience replace missing ones.
pub(super) fn assume(
    mut payload: Map<String, Value>,
    issuers: &[TrustedIssuer],
    claim_headers: &[ClaimHeader],
) -> Result<VerifiedToken, TokenError> {
    let is_named = |it: &&TrustedIssuer| payload.get("iss").is_none_or(|name| *name == it.issuer);
    let issuer = issuers.iter().find(is_named);
    let issuer = issuer.ok_or(TokenError::UnknownIssuer)?;
    if issuer.keys.is_empty() && !issuer.is_fetched {
        return Err(TokenError::UnknownKey);
    }
    payload.insert("iss".to_owned(), issuer.issuer.as_str().into());
    if !issuer.has_audience(&payload) {
        let claim = issuer.audience_claims.first().map_or("aud", String::as_str);
        let audience = issuer.audiences.first().map(String::as_str);
        payload.entry(claim).or_insert_with(|| audience.into());
    }
    if !issuer.has_audience(&payload) {
        return Err(TokenError::WrongAudience);
    }
    let validity = ValidityPeriod {
        not_before: 0.0,
        expires: f64::MAX,
    };
    VerifiedToken::new(payload, validity, claim_headers)
}

impl VerifiedToken {
    fn new(
        payload: Map<String, Value>,
        validity: ValidityPeriod,
        claim_headers: &[ClaimHeader],
    ) -> Result<Self, TokenError> {
        let (claims, mut headers) = (Claims::new(payload), Vec::new());
        for ClaimHeader { claim, header } in claim_headers {
            let text = match (claims.text(claim), claims.get(claim)) {
                (Some(text), _) => text.into_owned(),
                (None, None) => continue,
                // Envoy encodes lists and objects in this way.
                (None, Some(other)) => STANDARD.encode(other.to_string()),
            };
            let value =
                HeaderValue::from_bytes(text.as_bytes()).map_err(|_| TokenError::Malformed)?;
            headers.push((header.clone(), value));
        }
        Ok(Self {
            validity,
            claims,
            headers,
        })
    }
}

impl TrustedIssuer {
    fn check_signature(&self, token: &SignedToken<'_>) -> Result<(), TokenError> {
        let id = token.header.kid.as_deref();
        let has_id = |key: &&Jwk| key.kid.is_empty() || id.is_none_or(|id| id == key.kid);
        let mut error = TokenError::UnknownKey;
        for key in self.keys.iter().filter(has_id).take(MAX_CANDIDATE_KEYS) {
            if token.is_signed_by(key).unwrap_or(false) {
                return Ok(());
            }
            error = TokenError::BadSignature;
        }
        Err(error)
    }

    /// Compares media types without case. One without a `/` has the prefix `application/`
    /// (RFC 7515 §4.1.9).
    fn has_type(&self, typ: Option<&str>) -> bool {
        let is_accepted = |typ: &str| {
            let prefix = if typ.contains('/') {
                ""
            } else {
                "application/"
            };
            let mut accepted = self
                .token_types
                .iter()
                .filter_map(|it| it.strip_prefix(prefix));
            accepted.any(|it| it.eq_ignore_ascii_case(typ))
        };
        self.token_types.is_empty() || typ.is_some_and(is_accepted)
    }

    fn has_audience(&self, payload: &Map<String, Value>) -> bool {
        let is_accepted = |value: &Value| self.audiences.iter().any(|audience| value == audience);
        let default = self.audience_claims.is_empty().then_some("aud");
        let names = self.audience_claims.iter().map(String::as_str);
        let mut claims = names.chain(default).filter_map(|name| payload.get(name));
        claims.any(|claim| match claim {
            Value::Array(audiences) => audiences.iter().any(is_accepted),
            audience => is_accepted(audience),
        })
    }
}
