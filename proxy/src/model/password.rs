//! Verifies passwords against the hashes of an htpasswd file.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::{digest, hmac};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use xds_api::htpasswd::{self, PasswordHash};

/// The users of one htpasswd file. Its `Debug` output has only their number.
pub(crate) struct Users {
    by_name: BTreeMap<Vec<u8>, User>,
    /// A random key, so that the tags of passwords are useless outside this process.
    key: hmac::Key,
}

struct User {
    hash: PasswordHash,
    /// The tag of the last correct password. A browser sends it with every request.
    verified: Mutex<Option<hmac::Tag>>,
}

impl fmt::Debug for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} users", self.by_name.len())
    }
}

impl Users {
    /// Parses a file. Returns `None` if it is invalid.
    pub(crate) fn parse(file: &[u8]) -> Option<Self> {
        let users = htpasswd::parse(file).ok()?.into_iter().map(|(name, hash)| {
            let verified = Mutex::default();
            (name, User { hash, verified })
        });
        Some(Self {
            by_name: users.collect(),
            key: hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>()),
        })
    }

    /// Returns whether [`Self::verify`] has accepted this password before. This is fast.
    pub(crate) fn was_verified(&self, name: &[u8], password: &[u8]) -> bool {
        let known = self.by_name.get(name).and_then(|it| *it.verified.lock());
        known.is_some_and(|tag| hmac::verify(&self.key, password, tag.as_ref()).is_ok())
    }

    /// Returns whether the password is the user's. This may take a second.
    pub(crate) fn verify(&self, name: &[u8], password: &[u8]) -> bool {
        let Some(user) = self.by_name.get(name) else {
            // The time of a rejection must not reveal which users exist.
            let any = self.by_name.values().next();
            std::hint::black_box(any.map(|user| matches(&user.hash, password)));
            return false;
        };
        let is_correct = matches(&user.hash, password);
        if is_correct {
            *user.verified.lock() = Some(hmac::sign(&self.key, password));
        }
        is_correct
    }
}

fn matches(hash: &PasswordHash, password: &[u8]) -> bool {
    match hash {
        PasswordHash::Bcrypt(hash) => bcrypt::verify(password, hash).unwrap_or(false),
        PasswordHash::Md5 {
            magic,
            salt,
            digest,
        } => {
            let actual = md5_crypt(password, magic.as_bytes(), salt.as_bytes());
            verify_slices_are_equal(&crypt_base64(actual), digest.as_bytes()).is_ok()
        }
        PasswordHash::Sha1 { digest, salt } => {
            let salted = [password, salt].concat();
            let actual = digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, &salted);
            verify_slices_are_equal(actual.as_ref(), digest).is_ok()
        }
    }
}

/// Computes FreeBSD's MD5-crypt. Apache's apr1 differs only in `magic`.
fn md5_crypt(password: &[u8], magic: &[u8], salt: &[u8]) -> [u8; 16] {
    let alternate = md5::compute([password, salt, password].concat()).0;
    let mut input = [password, magic, salt].concat();
    input.extend(alternate.iter().cycle().take(password.len()));
    let mut bits = password.len();
    while bits > 0 {
        input.push(if bits & 1 == 1 { 0 } else { password[0] });
        bits >>= 1;
    }
    let mut digest = md5::compute(&input).0;
    for round in 0..1000 {
        let mut ends = [&digest[..], password];
        ends.rotate_left(round % 2);
        let salt = if round % 3 == 0 { &[] } else { salt };
        let middle = if round % 7 == 0 { &[] } else { password };
        digest = md5::compute([ends[0], salt, middle, ends[1]].concat()).0;
    }
    digest
}

/// Encodes an MD5-crypt digest, whose bytes are permuted.
fn crypt_base64(digest: [u8; 16]) -> Vec<u8> {
    const DIGITS: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    const ORDER: [usize; 16] = [0, 6, 12, 1, 7, 13, 2, 8, 14, 3, 9, 15, 4, 10, 5, 11];
    let groups = ORDER.chunks(3).flat_map(|group| {
        let bytes = group.iter().map(|index| usize::from(digest[*index]));
        let value = bytes.fold(0, |value, byte| (value << 8) | byte);
        (0..=group.len()).map(move |place| DIGITS[(value >> (6 * place)) & 63])
    });
    groups.collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// The hashes are those of `openssl passwd`, `openssl sha1` and libxcrypt.
    #[test]
    fn only_the_right_password_matches_each_kind_of_hash() {
        for (hash, password) in [
            ("$apr1$yv/0qjY7$.MgODy0ZonhCByRL15NE3/", "secret"),
            (
                "$apr1$D0Bpj3t8$8I6J8OdSENw8GZDHwU2DJ0",
                "a pässword: with over 16 bytes",
            ),
            ("$apr1$mzFNTYZB$UF9UxgBiC/lYlgfG6YB1L1", ""),
            ("$1$abc$iCQ2D3nhptRYi27fDYv2s1", "secret"),
            (
                "$2y$05$abcdefghijklmnopqrstuuOQiyCxlgf/oeuTqixKmWdcYUh4Hjl0a",
                "secret",
            ),
            ("{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=", "secret"),
            ("{SSHA}gVK8WC9YyFT1gMsQHTGCgT3sSv5zYWx0", "secret"),
        ] {
            let users = Users::parse(format!("ann:{hash}").as_bytes()).unwrap();
            let password = password.as_bytes();
            assert!(!users.verify(b"ann", b"wrong") && !users.verify(b"bob", password));
            assert!(!users.was_verified(b"ann", password), "{hash}");
            assert!(users.verify(b"ann", password), "{hash}");
            assert!(users.was_verified(b"ann", password), "{hash}");
            assert!(!users.was_verified(b"ann", b"wrong") && !users.was_verified(b"bob", password));
        }
    }
}
