//! Helpers for the tests that search for plaintext keys.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use base64::Engine;
use bytes::Bytes;

use super::{AuthoritySettings, Keyring};
use controller_model::State;

/// Returns the settings of the controller `c1`, which generates its root.
pub fn settings() -> AuthoritySettings {
    AuthoritySettings {
        controller: "c1".to_owned(),
        leaf_lifetime: Duration::from_secs(24 * 3600),
        renew_expired_for: Duration::from_secs(72 * 3600),
        root: None,
        external_ca: None,
        bundle_refresh: None,
        dns_names: Vec::new(),
        token_reviewer: None,
    }
}

/// Returns the encodings in which a secret might leak: raw, hex, and base64 at every alignment.
fn encodings(secret: &[u8]) -> Vec<Vec<u8>> {
    let mut encodings = vec![
        secret.to_vec(),
        hex::encode(secret).into_bytes(),
        hex::encode_upper(secret).into_bytes(),
    ];
    for shift in 0..3 {
        let padded = [&vec![0; shift][..], secret].concat();
        let text = base64::engine::general_purpose::STANDARD_NO_PAD.encode(padded);
        // The first and last groups depend on the surrounding bytes.
        encodings.push(text.as_bytes()[4..text.len() - 4].to_vec());
    }
    encodings
}

pub fn contains_secret(haystack: &[u8], secret: &[u8]) -> bool {
    encodings(secret).iter().any(|encoding| {
        haystack
            .windows(encoding.len())
            .any(|window| window == encoding)
    })
}

/// Extracts the private scalar from PKCS#8, to find the key in any container format.
pub(crate) fn scalar(pkcs8: &[u8]) -> Vec<u8> {
    let offset = pkcs8
        .windows(2)
        .position(|window| window == [0x04, 0x20])
        .unwrap();
    pkcs8[offset + 2..offset + 34].to_vec()
}

pub fn plaintext_keys(state: &State, keyring: &Keyring) -> [Vec<u8>; 2] {
    let root = super::root::unseal(state, keyring).unwrap();
    [
        scalar(&root.key.to_pkcs8().unwrap()),
        keyring.data_key(state).unwrap().as_bytes().to_vec(),
    ]
}

/// Builds the secret that a proposer would write if it forgot to seal.
pub fn unsealed(name: &str, plaintext: &[u8]) -> controller_model::SealedSecret {
    controller_model::SealedSecret {
        name: name.to_owned(),
        sealed_by: "nothing".to_owned(),
        blob: Bytes::copy_from_slice(plaintext),
    }
}
