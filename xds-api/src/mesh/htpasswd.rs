//! htpasswd files. The controller validates them, and gateways verify passwords against them.

mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;

use base64::{Engine, engine::general_purpose::STANDARD};

use stored::decode;

/// The start of the ID under which `GatewayKeys` serves an htpasswd file.
pub const USERS_ID_PREFIX: &str = "users-";
/// Fits about 1,800 users, and a sealed file fits in an object.
pub const MAX_FILE_BYTES: usize = 128 * 1024;
/// Any client can make a gateway compute a hash. Cost 14 takes about a second.
const BCRYPT_COSTS: RangeInclusive<u32> = 4..=14;
/// The most rounds of SHA-crypt take about as long.
const SHA_CRYPT_ROUNDS: RangeInclusive<usize> = 1_000..=1_000_000;
const SHA_CRYPT_DEFAULT_ROUNDS: usize = 5_000;
/// The length of a SHA-1 digest.
const SHA1_BYTES: usize = 20;

/// The hash of a password. Its `Debug` output has no values.
#[derive(Clone, PartialEq, Eq)]
pub enum PasswordHash {
    /// bcrypt, in its textual form.
    Bcrypt(String),
    /// MD5-crypt.
    Md5 {
        /// `$apr1$` or `$1$`.
        magic: &'static str,
        /// At most eight characters.
        salt: String,
        /// The digest in crypt's base64.
        digest: String,
    },
    /// SHA-crypt: `$5$` or `$6$`.
    ShaCrypt {
        /// Whether it uses SHA-512 instead of SHA-256.
        is_512: bool,
        /// The number of rounds.
        rounds: usize,
        /// At most 16 characters.
        salt: String,
        /// The digest in crypt's base64.
        digest: String,
    },
    /// `{SHA}` or `{SSHA}`: the SHA-1 of the password and the salt.
    Sha1 {
        /// The digest.
        digest: Vec<u8>,
        /// Empty for `{SHA}`.
        salt: Vec<u8>,
    },
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash")
    }
}

/// The reason why a file cannot be used. It never quotes the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HtpasswdError {
    /// The file exceeds [`MAX_FILE_BYTES`].
    #[error("the htpasswd file is over {MAX_FILE_BYTES} bytes; use an ExternalAuthPolicy")]
    TooLarge,
    /// No line has a user and a hash, so this is probably another kind of file.
    #[error(
        "no line has the form `user:hash` with a bcrypt, apr1 or SHA hash; create the file with `htpasswd -B`"
    )]
    NoUsers,
    /// The line with this number has no hash that is supported.
    #[error(
        "line {0} of the htpasswd file is not `user:hash` with a complete bcrypt, apr1 or SHA hash; create it with `htpasswd -B`"
    )]
    Line(usize),
    /// The line with this number has a bcrypt hash that is too slow to verify.
    #[error(
        "line {0} of the htpasswd file has a bcrypt cost outside 4 to 14; create it with `htpasswd -B -C 10`"
    )]
    Cost(usize),
}

/// Returns the hashes by user name. As in nginx, the first line of a user counts.
///
/// # Errors
/// If the file has no users, or any line is invalid.
pub fn parse(file: &[u8]) -> Result<BTreeMap<Vec<u8>, PasswordHash>, HtpasswdError> {
    let text = &*decode(file);
    let is_hash_start = |pair: &[u8]| pair == b":$" || pair == b":{" || pair == b" $";
    let (mut users, mut error) = (BTreeMap::new(), None);
    for (number, line) in lines(text) {
        match parse_line(line, number) {
            Ok((name, hash)) => drop(users.entry(name.to_vec()).or_insert(hash)),
            Err(found) => error = error.or(Some(found)),
        }
    }
    // JSON also has a colon before a brace.
    let has_hashes = text.windows(2).any(is_hash_start) && !text.starts_with(b"{");
    match error {
        Some(error) if has_hashes => Err(error),
        _ if users.is_empty() => Err(HtpasswdError::NoUsers),
        _ if file.len() > MAX_FILE_BYTES => Err(HtpasswdError::TooLarge),
        _ => Ok(users),
    }
}

/// Returns a file without its invalid lines. A user whose first line is invalid, as that of a
/// locked account is, loses the others too.
pub fn without_invalid_lines(file: &[u8]) -> Vec<u8> {
    let (text, mut names, mut kept) = (decode(file), BTreeSet::new(), Vec::new());
    for (number, line) in lines(&text) {
        let name = line.split(|byte| *byte == b':').next().unwrap_or_default();
        if names.insert(name.trim_ascii()) && parse_line(line, number).is_ok() {
            kept.extend(line.iter().chain(b"\n"));
        }
    }
    kept
}

/// Returns the lines that are neither blank nor comments, each with its number.
fn lines(text: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let lines = (1..).zip(text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with(b"#"))
}

/// Parses `user:hash`, which a colon and a comment may follow.
fn parse_line(line: &[u8], number: usize) -> Result<(&[u8], PasswordHash), HtpasswdError> {
    let invalid = HtpasswdError::Line(number);
    let mut fields = line.split(|byte| *byte == b':').map(<[u8]>::trim_ascii);
    let name = fields.next().filter(|it| !it.is_empty()).ok_or(invalid)?;
    let text = fields.next().and_then(|it| str::from_utf8(it).ok());
    let text = text.ok_or(invalid)?;
    let hash = match bcrypt_cost(text) {
        Some(cost) if BCRYPT_COSTS.contains(&cost) => PasswordHash::Bcrypt(text.to_owned()),
        Some(_) => return Err(HtpasswdError::Cost(number)),
        None => [md5_crypt, sha_crypt, sha1]
            .iter()
            .find_map(|parse| parse(text))
            .ok_or(invalid)?,
    };
    Ok((name, hash))
}

fn is_crypt_base64(text: &str, length: usize) -> bool {
    let is_digit = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'.' || byte == b'/';
    text.len() == length && text.bytes().all(is_digit)
}

fn bcrypt_cost(text: &str) -> Option<u32> {
    let mut versions = ["$2a$", "$2b$", "$2y$"].into_iter();
    let rest = versions.find_map(|version| text.strip_prefix(version))?;
    let (cost, digest) = rest.split_once('$')?;
    let is_complete = cost.len() == 2 && is_crypt_base64(digest, 53);
    cost.parse().ok().filter(|_| is_complete)
}

fn md5_crypt(text: &str) -> Option<PasswordHash> {
    let mut magics = ["$apr1$", "$1$"].into_iter();
    let magic = magics.find(|magic| text.starts_with(magic))?;
    let (salt, digest) = text[magic.len()..].split_once('$')?;
    (salt.len() <= 8 && is_crypt_base64(digest, 22)).then(|| PasswordHash::Md5 {
        magic,
        salt: salt.to_owned(),
        digest: digest.to_owned(),
    })
}

fn sha_crypt(text: &str) -> Option<PasswordHash> {
    let (is_512, rest) = match text.split_at_checked(3)? {
        ("$5$", rest) => (false, rest),
        ("$6$", rest) => (true, rest),
        _ => return None,
    };
    let (rounds, rest) = match rest
        .strip_prefix("rounds=")
        .and_then(|it| it.split_once('$'))
    {
        Some((rounds, rest)) => (rounds.parse().ok()?, rest),
        None => (SHA_CRYPT_DEFAULT_ROUNDS, rest),
    };
    let (salt, digest) = rest.split_once('$')?;
    let is_complete = is_crypt_base64(digest, if is_512 { 86 } else { 43 });
    (is_complete && salt.len() <= 16 && SHA_CRYPT_ROUNDS.contains(&rounds)).then(|| {
        PasswordHash::ShaCrypt {
            is_512,
            rounds,
            salt: salt.to_owned(),
            digest: digest.to_owned(),
        }
    })
}

fn sha1(text: &str) -> Option<PasswordHash> {
    let encoded = text.strip_prefix("{SHA}").or(text.strip_prefix("{SSHA}"))?;
    let decoded = STANDARD.decode(encoded).ok()?;
    let (digest, salt) = decoded.split_at_checked(SHA1_BYTES)?;
    Some(PasswordHash::Sha1 {
        digest: digest.to_vec(),
        salt: salt.to_vec(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASH: &str = "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=";

    fn check(file: &[u8], expected: Result<&[&[u8]], HtpasswdError>) {
        let names = parse(file).map(|users| Vec::from_iter(users.into_keys()));
        let expected = expected.map(|names| Vec::from_iter(names.iter().map(|it| it.to_vec())));
        assert_eq!(names, expected, "{}", file.escape_ascii());
    }

    #[test]
    fn files_are_read_as_people_save_them() {
        let both: &[&[u8]] = &[b"ann", b"bob"];
        for text in [
            "ann:H\nbob:H",
            "\u{feff}ann:H\r\n\r\nbob:H\r\n",
            "ann:H\rbob:H\r",
            "ann:H\n\u{feff}bob:H\u{1a}",
            "# staff\n  ann : H \t\nbob:H:Bob from sales\nann:H\n\n",
        ] {
            let text = text.replace('H', HASH);
            check(text.as_bytes(), Ok(both));
            let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes);
            check(&Vec::from_iter(utf16), Ok(both));
            let utf32 = text.chars().map(u32::from).flat_map(u32::to_be_bytes);
            check(&Vec::from_iter(utf32), Ok(both));
        }
        check(&[b"j\xfcrg:", HASH.as_bytes()].concat(), Ok(&[b"j\xfcrg"]));
    }

    #[test]
    fn an_invalid_line_costs_only_its_user() {
        let file = "bob:!\r\nann:H\r\nbob:H\r\neve:rl.3StKT.4T8M\r\n".replace('H', HASH);
        check(&without_invalid_lines(file.as_bytes()), Ok(&[b"ann"]));
    }

    #[test]
    fn errors_name_the_line() {
        let second = |line: &str| format!("ann:{HASH}\n{line}").into_bytes();
        for line in ["bob:secret", "bob", "bob:$apr1$salt$short", "bob:$6$a$b"] {
            check(&second(line), Err(HtpasswdError::Line(2)));
        }
        let slow = format!("bob:$2y$17${}", "a".repeat(53));
        check(&second(&slow), Err(HtpasswdError::Cost(2)));
        let large = second(&"#".repeat(MAX_FILE_BYTES));
        check(&large, Err(HtpasswdError::TooLarge));
        for other in ["", "token", "ann:secret", r#"{"auths":{}}"#] {
            check(other.as_bytes(), Err(HtpasswdError::NoUsers));
        }
    }
}
