//! Verifies passwords against the hashes of an htpasswd file.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::{digest, hmac};
use parking_lot::Mutex;
use sha_crypt::{Sha256Params, Sha512Params, sha256_crypt_b64, sha512_crypt_b64};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::hint::black_box;
use xds_api::htpasswd::{self, PasswordHash};

/// The number of wrong credentials that are remembered.
const MAX_REJECTED: usize = 64;

/// The users of one htpasswd file. Its `Debug` output has only their number.
pub struct Users {
    by_name: BTreeMap<Vec<u8>, User>,
    /// A random key, so that the tags of passwords are useless outside this process.
    key: hmac::Key,
    /// The tags of recent wrong credentials. A client with an old password would otherwise keep
    /// the others waiting for their hashes.
    rejected: Mutex<VecDeque<hmac::Tag>>,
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
    pub fn parse(file: &[u8]) -> Option<Self> {
        let users = htpasswd::parse(file).ok()?.into_iter().map(|(name, hash)| {
            let verified = Mutex::default();
            (name, User { hash, verified })
        });
        Some(Self {
            by_name: users.collect(),
            key: hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>()),
            rejected: Mutex::default(),
        })
    }

    /// Returns the result of [`Self::verify`], if it has recently had these credentials. This is
    /// fast.
    pub fn recall(&self, name: &[u8], password: &[u8]) -> Option<bool> {
        let tag = self.tag(name, password);
        let is_same = |it: &hmac::Tag| verify_slices_are_equal(it.as_ref(), tag.as_ref()).is_ok();
        let verified = self.by_name.get(name).and_then(|it| *it.verified.lock());
        if verified.as_ref().is_some_and(is_same) {
            return Some(true);
        }
        self.rejected.lock().iter().any(is_same).then_some(false)
    }

    /// Returns whether the password is the user's. This may take a second.
    pub fn verify(&self, name: &[u8], password: &[u8]) -> bool {
        let (user, tag) = (self.by_name.get(name), self.tag(name, password));
        // The time of a rejection must not reveal which users exist.
        let compared = user.or_else(|| self.by_name.values().next());
        let is_match = black_box(compared.is_some_and(|it| matches(&it.hash, password)));
        if let Some(user) = user.filter(|_| is_match) {
            *user.verified.lock() = Some(tag);
            return true;
        }
        let mut rejected = self.rejected.lock();
        rejected.truncate(MAX_REJECTED - 1);
        rejected.push_front(tag);
        false
    }

    /// A name has no colon, so different credentials have different tags.
    fn tag(&self, name: &[u8], password: &[u8]) -> hmac::Tag {
        let mut context = hmac::Context::with_key(&self.key);
        for part in [name, b":", password] {
            context.update(part);
        }
        context.sign()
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
        PasswordHash::ShaCrypt {
            is_512,
            rounds,
            salt,
            digest,
        } => {
            let (rounds, salt) = (*rounds, salt.as_bytes());
            let actual = if *is_512 {
                Sha512Params::new(rounds).and_then(|it| sha512_crypt_b64(password, salt, &it))
            } else {
                Sha256Params::new(rounds).and_then(|it| sha256_crypt_b64(password, salt, &it))
            };
            actual.is_ok_and(|it| verify_slices_are_equal(it.as_bytes(), digest.as_bytes()).is_ok())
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
            (
                "$5$abc$qsg6EHbUzHQzF1POlD7zUwBINSELQxypPaeDcZe6vH0",
                "secret",
            ),
            (
                "$6$rounds=1000$abc$MqEcPZUYRGGcOeq7PhMpfjfu/F0HrVEI0OlZBijWvO8mSG77iNUDP5MqFceKpJTBc8iITVtNyLiNTRNCxv6oh0",
                "secret",
            ),
            ("{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=", "secret"),
            ("{SSHA}gVK8WC9YyFT1gMsQHTGCgT3sSv5zYWx0", "secret"),
        ] {
            let users = Users::parse(format!("ann:{hash}").as_bytes()).unwrap();
            let password = password.as_bytes();
            for (name, password, expected) in [
                (b"ann", &b"wrong"[..], false),
                (b"bob", password, false),
                (b"ann", password, true),
            ] {
                assert_eq!(users.recall(name, password), None, "{hash}");
                assert_eq!(users.verify(name, password), expected, "{hash}");
                assert_eq!(users.recall(name, password), Some(expected), "{hash}");
            }
        }
    }
}
