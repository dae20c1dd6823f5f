//! Table tests of token verification. The end-to-end tests use an independent signer.
#![allow(clippy::unwrap_used)]

use super::TokenError::{
    BadSignature, Expired, Malformed, Missing, NotYetValid, TooLarge, UnknownIssuer, UnknownKey,
    WrongAudience, WrongType,
};
use super::*;
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{HeaderMap, HeaderName};
use serde_json::{Value, json};
use xds_api::jwt::Jwk;

const NOW: i64 = 1_800_000_000;

fn key_pair(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
}

fn verifier() -> JwtVerifier {
    verifier_of_types(&[])
}

fn verifier_of_types(types: &[&str]) -> JwtVerifier {
    let key = Jwk {
        kid: "one".into(),
        kty: "OKP".into(),
        alg: "EdDSA".into(),
        x: URL_SAFE_NO_PAD.encode(key_pair(1).public_key().as_ref()),
        ..Jwk::default()
    };
    let issuer = TrustedIssuer {
        issuer: "login".into(),
        audiences: vec!["web".into()],
        audience_claims: Vec::new(),
        token_types: types.iter().map(ToString::to_string).collect(),
        keys: vec![key],
        is_fetched: true,
    };
    let header = ClaimHeader {
        claim: "name".into(),
        header: HeaderName::from_static("x-user"),
    };
    JwtVerifier::new(vec![issuer], vec![header])
}

/// Returns the `Authorization` header of a token that is valid apart from `changes`. A null removes
/// a claim.
fn bearer(seed: u8, [alg, kid]: [&str; 2], changes: &Value) -> String {
    bearer_with_header(seed, json!({"alg": alg, "kid": kid}), changes)
}

fn bearer_with_header(seed: u8, header: Value, changes: &Value) -> String {
    let mut payload = json!({"iss": "login", "aud": "web", "name": "ann", "exp": NOW + 100});
    let claims = payload.as_object_mut().unwrap();
    claims.extend(changes.as_object().unwrap().clone());
    claims.retain(|_, value| !value.is_null());
    let parts = [header, payload];
    let message = parts
        .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let signature = URL_SAFE_NO_PAD.encode(key_pair(seed).sign(message.as_bytes()).as_ref());
    format!("Bearer {message}.{signature}")
}

fn signed(changes: Value) -> String {
    bearer(1, ["EdDSA", "one"], &changes)
}

/// Authenticates a request that also forges the claim header, and checks what remains of that.
#[track_caller]
fn check(verifier: &JwtVerifier, values: &[&str], now: i64, expected: Result<&str, TokenError>) {
    let mut headers = HeaderMap::new();
    for name in ["x-user", "x_user", "x.user"] {
        headers.append(name.parse::<HeaderName>().unwrap(), "king".parse().unwrap());
    }
    for value in values {
        headers.append("authorization", value.parse().unwrap());
    }
    let refresh = KeyRefreshQueue::default();
    let result = verifier.authenticate(&mut headers, now, &refresh);
    assert_eq!(result.err(), expected.err());
    headers.remove("authorization");
    let found: Vec<&str> = headers.values().map(|it| it.to_str().unwrap()).collect();
    assert_eq!(found.concat(), expected.unwrap_or_default());
    assert_eq!(
        refresh.take().len(),
        usize::from(expected == Err(UnknownKey))
    );
}

#[test]
fn only_valid_tokens_set_claim_headers() {
    let (verifier, none) = (verifier(), json!({}));
    let cases = [
        (signed(json!({})), Ok("ann")),
        (signed(json!({})).replacen("Bearer", "bearer", 1), Ok("ann")),
        (signed(json!({"aud": ["other", "web"]})), Ok("ann")),
        (signed(json!({"name": null})), Ok("")),
        (signed(json!({"name": 7})), Ok("7")),
        (signed(json!({"name": ["a", "b"]})), Ok("WyJhIiwiYiJd")),
        (signed(json!({"name": "a\r\nb"})), Err(Malformed)),
        (signed(json!({"exp": NOW - 60})), Ok("ann")),
        (signed(json!({"exp": NOW - 61})), Err(Expired)),
        (signed(json!({"exp": null})), Err(Malformed)),
        (signed(json!({"nbf": NOW + 61})), Err(NotYetValid)),
        (signed(json!({"nbf": "soon"})), Err(Malformed)),
        (signed(json!({"iss": "other"})), Err(UnknownIssuer)),
        (signed(json!({"aud": "other"})), Err(WrongAudience)),
        (signed(json!({"aud": null})), Err(WrongAudience)),
        (signed(json!({"padding": "a".repeat(20_000)})), Ok("ann")),
        (
            signed(json!({"padding": "a".repeat(25_000)})),
            Err(TooLarge),
        ),
        (bearer(2, ["EdDSA", "one"], &none), Err(BadSignature)),
        (bearer(2, ["EdDSA", "two"], &none), Err(UnknownKey)),
        (bearer(1, ["HS256", "one"], &none), Err(BadSignature)),
        (bearer(1, ["none", "one"], &none), Err(Malformed)),
        ("Bearer a.b.c".to_owned(), Err(Malformed)),
        ("Basic YTpi".to_owned(), Err(Missing)),
    ];
    for (value, expected) in cases {
        check(&verifier, &[value.as_str()], NOW, expected);
    }
    check(&verifier, &[], NOW, Err(Missing));
    let valid = signed(none);
    check(
        &verifier,
        &[valid.as_str(), "Bearer a"],
        NOW,
        Err(Malformed),
    );
}

#[test]
fn types_are_compared_as_media_types() {
    let (typed, untyped) = (
        verifier_of_types(&["application/at+jwt", "text/a"]),
        verifier(),
    );
    for (typ, expected) in [
        (json!("at+jwt"), Ok("ann")),
        (json!("Application/AT+JWT"), Ok("ann")),
        (json!("text/a"), Ok("ann")),
        (json!("a"), Err(WrongType)),
        (json!("JWT"), Err(WrongType)),
        (json!("text/at+jwt"), Err(WrongType)),
        (json!(["at+jwt"]), Err(WrongType)),
        (json!(null), Err(WrongType)),
    ] {
        let value = bearer_with_header(1, json!({"alg": "EdDSA", "typ": typ}), &json!({}));
        check(&typed, &[value.as_str()], NOW, expected);
        check(&untyped, &[value.as_str()], NOW, Ok("ann"));
    }
    // A claim is no header.
    let value = signed(json!({"typ": "at+jwt"}));
    check(&typed, &[value.as_str()], NOW, Err(WrongType));
}

#[test]
fn cached_token_expires() {
    let (verifier, value) = (verifier(), signed(json!({})));
    check(&verifier, &[value.as_str()], NOW, Ok("ann"));
    check(&verifier, &[value.as_str()], NOW + 160, Ok("ann"));
    check(&verifier, &[value.as_str()], NOW + 161, Err(Expired));
}
