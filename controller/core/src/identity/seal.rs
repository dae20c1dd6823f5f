//! Envelope encryption of secrets stored in Raft: a key-encryption key (KEK) wraps a data key,
//! which encrypts the secrets.
//!
//! Secrets are encrypted before they are proposed, and `apply` never decrypts. The cipher is
//! AES-256-GCM-SIV, so nonce reuse (on a cloned machine, for example) reveals only that two
//! plaintexts are equal.

use arc_swap::ArcSwap;
use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, Nonce, UnboundKey};
use bytes::{BufMut, Bytes, BytesMut};
use zeroize::Zeroizing;

use crate::security::peer_ca::{ClusterSecrets, Kek, key_id};
use controller_model::{SealedSecret, State, codec::sha256};

/// The name of the wrapped data key among the sealed secrets.
pub(super) const DATA_KEY: &str = SealedSecret::DATA_KEY;
/// The start of the names of earlier data keys, which the current one seals. They only decrypt: a
/// write that began before a rotation can commit after it.
const FORMER_KEYS: &str = "former/";
/// The layout `[u8 format][16 scope][12 nonce][ciphertext and tag]`.
const FORMAT: u8 = 1;
const SCOPE_LEN: usize = 16;
const NONCE_LEN: usize = 12;
const KEY_LEN: usize = 32;

/// A failure to seal or unseal a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    /// The data key was wrapped by a different KEK.
    #[error(
        "the sealed secrets were encrypted with the key-encryption key {theirs}, but this \
         controller has {ours}; copy the cluster's `kek` into its secrets directory"
    )]
    KekMismatch {
        /// Id of the KEK that wrapped the data key.
        theirs: String,
        /// Id of this controller's KEK.
        ours: String,
    },
    #[error("the cluster has no sealed secret `{0}`")]
    Missing(String),
    /// A wrong key, another cluster's secret or modified bytes. An AEAD cannot distinguish these.
    #[error(
        "cannot decrypt the sealed secret `{0}`: it was modified, was swapped with another, or has a newer format"
    )]
    Decrypt(String),
    #[error("cannot encrypt the sealed secret `{0}`")]
    Encrypt(String),
}

/// Holder of the KEK, or of both during a rotation. It does not cache the data key, but unwraps it
/// for each use.
#[derive(Debug)]
pub struct Keyring {
    /// Never empty.
    keks: ArcSwap<Vec<Kek>>,
}

/// A plaintext data key, held only while in use.
pub(super) struct DataKey {
    id: String,
    bytes: Zeroizing<[u8; KEY_LEN]>,
}

impl Keyring {
    pub fn new(kek: Kek) -> Self {
        Self {
            keks: ArcSwap::from_pointee(vec![kek]),
        }
    }

    /// Creates a keyring with the KEKs of a secrets directory.
    pub fn from_secrets(secrets: &ClusterSecrets) -> Self {
        Self {
            keks: ArcSwap::from_pointee(secrets.keks().to_vec()),
        }
    }

    pub(super) fn replace(&self, keks: Vec<Kek>) {
        self.keks.store(keks.into());
    }

    /// Generates a data key. Also returns its wrapped form, to propose together with the secrets it
    /// seals.
    pub(super) fn new_data_key(
        &self,
        cluster_id: &str,
    ) -> Result<(DataKey, SealedSecret), SealError> {
        let key = DataKey::new(Zeroizing::new(rand::random()));
        let kek = &self.keks.load()[0];
        let wrapped = encrypt(kek.bytes(), cluster_id, DATA_KEY, kek.id(), &*key.bytes)?;
        Ok((key, wrapped))
    }

    /// Unwraps the cluster's data key.
    pub(super) fn data_key(&self, state: &State) -> Result<DataKey, SealError> {
        self.unwrap_key(find(state, DATA_KEY)?)
    }

    pub(super) fn unwrap_key(&self, wrapped: &SealedSecret) -> Result<DataKey, SealError> {
        let keks = self.keks.load();
        let Some(kek) = keks.iter().find(|kek| kek.id() == wrapped.sealed_by) else {
            return Err(SealError::KekMismatch {
                theirs: wrapped.sealed_by.clone(),
                ours: keks[0].id().to_owned(),
            });
        };
        DataKey::parse(&decrypt(kek.bytes(), wrapped)?)
    }

    /// Calls `open` with the data key and, if that fails, with each earlier one.
    pub(super) fn open_with_any_key<T>(
        &self,
        state: &State,
        open: impl Fn(&DataKey) -> Result<T, SealError>,
    ) -> Result<T, SealError> {
        let current = self.data_key(state)?;
        open(&current).or_else(|error| {
            let sealed = state.sealed().values();
            let mut former = sealed.filter(|it| it.name.starts_with(FORMER_KEYS));
            let attempt = |key: &SealedSecret| open(&DataKey::parse(&current.open(key)?)?);
            former.find_map(|key| attempt(key).ok()).ok_or(error)
        })
    }
}

impl DataKey {
    fn new(bytes: Zeroizing<[u8; KEY_LEN]>) -> Self {
        Self {
            id: key_id("data-key", &*bytes),
            bytes,
        }
    }

    fn parse(plaintext: &[u8]) -> Result<Self, SealError> {
        let bytes = plaintext.try_into().map(Zeroizing::new);
        bytes
            .map(Self::new)
            .map_err(|_| SealError::Decrypt(DATA_KEY.to_owned()))
    }

    /// Encrypts the data key that this one replaces.
    pub(super) fn seal_former(
        &self,
        cluster_id: &str,
        former: &Self,
    ) -> Result<SealedSecret, SealError> {
        self.seal(
            cluster_id,
            &format!("{FORMER_KEYS}{}", former.id),
            &*former.bytes,
        )
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) fn as_bytes(&self) -> &[u8] {
        self.bytes.as_slice()
    }

    /// Encrypts a secret under a name.
    pub(super) fn seal(
        &self,
        cluster_id: &str,
        name: &str,
        plaintext: &[u8],
    ) -> Result<SealedSecret, SealError> {
        encrypt(&self.bytes, cluster_id, name, &self.id, plaintext)
    }

    /// Encrypts a secret that is stored within an object. The nonce derives from the name, and the
    /// scope is empty, so that the object is unchanged if it is applied again.
    pub(super) fn seal_inline(&self, name: &str, plaintext: &[u8]) -> Result<Bytes, SealError> {
        let mut nonce = [0; NONCE_LEN];
        nonce.copy_from_slice(&sha256(name.as_bytes())[..NONCE_LEN]);
        let scope = [0; SCOPE_LEN];
        Ok(encrypt_with(&self.bytes, scope, nonce, name, &self.id, plaintext)?.blob)
    }

    /// Decrypts the output of `seal_inline`.
    pub(super) fn unseal_inline(
        &self,
        name: String,
        blob: Bytes,
    ) -> Result<Zeroizing<Vec<u8>>, SealError> {
        let sealed = SealedSecret {
            name,
            sealed_by: self.id.clone(),
            blob,
        };
        decrypt(&self.bytes, &sealed)
    }

    /// Decrypts the named secret of the state.
    pub(super) fn unseal(
        &self,
        state: &State,
        name: &str,
    ) -> Result<Zeroizing<Vec<u8>>, SealError> {
        self.open(find(state, name)?)
    }

    /// Decrypts the output of `seal`.
    pub(super) fn open(&self, sealed: &SealedSecret) -> Result<Zeroizing<Vec<u8>>, SealError> {
        if sealed.sealed_by != self.id {
            return Err(SealError::Decrypt(sealed.name.clone()));
        }
        decrypt(&self.bytes, sealed)
    }
}

pub(super) fn find<'a>(state: &'a State, name: &str) -> Result<&'a SealedSecret, SealError> {
    let sealed = state.sealed().get(name);
    Ok(sealed.ok_or_else(|| SealError::Missing(name.to_owned()))?)
}

fn aad(scope: &[u8; SCOPE_LEN], name: &str, sealed_by: &str) -> Vec<u8> {
    let mut aad = BytesMut::new();
    aad.put_slice(b"maille sealed secret");
    aad.put_u8(FORMAT);
    aad.put_slice(scope);
    for text in [name, sealed_by] {
        aad.put_u32(u32::try_from(text.len()).unwrap_or(u32::MAX));
        aad.put_slice(text.as_bytes());
    }
    aad.to_vec()
}

fn cipher(key: &[u8; KEY_LEN]) -> LessSafeKey {
    LessSafeKey::new(
        UnboundKey::new(&AES_256_GCM_SIV, key).expect("the key has the cipher's length"),
    )
}

/// Encrypts a secret. The blob embeds and authenticates the cluster id, so it still decrypts after
/// a restore into another cluster, while foreign bytes never do.
fn encrypt(
    key: &[u8; KEY_LEN],
    cluster_id: &str,
    name: &str,
    sealed_by: &str,
    plaintext: &[u8],
) -> Result<SealedSecret, SealError> {
    let scope = *uuid::Uuid::parse_str(cluster_id)
        .map_err(|_| SealError::Encrypt(name.to_owned()))?
        .as_bytes();
    encrypt_with(key, scope, rand::random(), name, sealed_by, plaintext)
}

fn encrypt_with(
    key: &[u8; KEY_LEN],
    scope: [u8; SCOPE_LEN],
    nonce: [u8; NONCE_LEN],
    name: &str,
    sealed_by: &str,
    plaintext: &[u8],
) -> Result<SealedSecret, SealError> {
    let failed = || SealError::Encrypt(name.to_owned());
    // Reserve space for the tag: reallocating would leave a copy of the secret in memory.
    let mut sealed = Zeroizing::new(Vec::with_capacity(
        plaintext.len() + AES_256_GCM_SIV.tag_len(),
    ));
    sealed.extend_from_slice(plaintext);
    let aad = Aad::from(aad(&scope, name, sealed_by));
    cipher(key)
        .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), aad, &mut *sealed)
        .map_err(|_| failed())?;
    let mut blob = BytesMut::with_capacity(1 + SCOPE_LEN + NONCE_LEN + sealed.len());
    blob.put_u8(FORMAT);
    blob.put_slice(&scope);
    blob.put_slice(&nonce);
    blob.put_slice(&sealed);
    Ok(SealedSecret {
        name: name.to_owned(),
        sealed_by: sealed_by.to_owned(),
        blob: blob.freeze(),
    })
}

fn decrypt(key: &[u8; KEY_LEN], sealed: &SealedSecret) -> Result<Zeroizing<Vec<u8>>, SealError> {
    let failed = || SealError::Decrypt(sealed.name.clone());
    let (head, body) = sealed
        .blob
        .split_at_checked(1 + SCOPE_LEN + NONCE_LEN)
        .ok_or_else(failed)?;
    if head[0] != FORMAT {
        return Err(failed());
    }
    let scope: [u8; SCOPE_LEN] = head[1..=SCOPE_LEN].try_into().map_err(|_| failed())?;
    let nonce: [u8; NONCE_LEN] = head[1 + SCOPE_LEN..].try_into().map_err(|_| failed())?;
    let mut plaintext = Zeroizing::new(body.to_vec());
    let aad = Aad::from(aad(&scope, &sealed.name, &sealed.sealed_by));
    let length = cipher(key)
        .open_in_place(Nonce::assume_unique_for_key(nonce), aad, &mut plaintext)
        .map_err(|_| failed())?
        .len();
    plaintext.truncate(length);
    Ok(plaintext)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const CLUSTER: &str = "0c6a3a3e-6b0c-4b8f-9a54-000000000001";

    #[test]
    fn decryption_needs_the_same_name_key_and_bytes() {
        let key = [7; KEY_LEN];
        let sealed = |blob: Bytes, name: &str, sealed_by: &str| SealedSecret {
            name: name.to_owned(),
            sealed_by: sealed_by.to_owned(),
            blob,
        };
        let blob = encrypt(&key, CLUSTER, "root/1", "data-key/1", b"the secret")
            .unwrap()
            .blob;
        let opened = decrypt(&key, &sealed(blob.clone(), "root/1", "data-key/1")).unwrap();
        assert_eq!(b"the secret", opened.as_slice());

        decrypt(&[8; KEY_LEN], &sealed(blob.clone(), "root/1", "data-key/1")).unwrap_err();
        decrypt(&key, &sealed(blob.clone(), "root/2", "data-key/1")).unwrap_err();
        decrypt(&key, &sealed(blob.clone(), "root/1", "data-key/2")).unwrap_err();
        for index in 0..blob.len() {
            let mut changed = blob.to_vec();
            changed[index] ^= 1;
            decrypt(&key, &sealed(changed.into(), "root/1", "data-key/1")).unwrap_err();
        }
        decrypt(&key, &sealed(blob.slice(..20), "root/1", "data-key/1")).unwrap_err();
    }

    #[test]
    fn key_id_does_not_reveal_the_key() {
        let kek = Kek::new([0xAB; 32]);
        assert!(
            kek.id().starts_with("kek/") && !kek.id().contains("abab"),
            "{}",
            kek.id()
        );
    }
}
