//! Join tokens: the identity granted, the controller addresses, and the pinned trust roots.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use prost::Message;
use std::fmt;
use std::str::FromStr;

/// The prefix of every token in this format.
const PREFIX: &str = "maille1.";
/// The size limit, far above the size of a token with 64 controllers.
const MAX_BYTES: usize = 16 * 1024;
/// Real IDs have twelve hexadecimal digits.
const MAX_ID_BYTES: usize = 64;

/// A one-time token. Its text form is `maille1.` and the base64url of a message with these fields.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// Identifies the token in logs and in `maille token list`.
    pub id: String,
    /// Proves that the caller holds the token.
    pub secret: Vec<u8>,
    /// The exact SPIFFE id that it grants. Empty for a controller's token.
    pub spiffe_id: String,
    /// `host:port` of each controller's xDS port.
    pub controllers: Vec<String>,
    /// SHA-256 over each trust root's DER. Only roots listed here are trusted before there is a
    /// certificate.
    pub roots_sha256: Vec<[u8; 32]>,
}

/// The reason why a text is not a join token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinTokenError {
    /// The prefix is missing.
    #[error(
        "not a join token: it must start with `{PREFIX}`; create one with `maille token create`"
    )]
    Prefix,
    /// The token is truncated or corrupted.
    #[error("the join token is truncated or corrupted ({0}); copy the whole token again")]
    Damaged(&'static str),
}

#[derive(Clone, PartialEq, Message)]
struct TokenProto {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(bytes = "vec", tag = "2")]
    secret: Vec<u8>,
    #[prost(string, tag = "3")]
    spiffe_id: String,
    #[prost(string, repeated, tag = "4")]
    controllers: Vec<String>,
    #[prost(bytes = "vec", repeated, tag = "5")]
    roots_sha256: Vec<Vec<u8>>,
}

impl fmt::Display for JoinToken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let proto = TokenProto {
            id: self.id.clone(),
            secret: self.secret.clone(),
            spiffe_id: self.spiffe_id.clone(),
            controllers: self.controllers.clone(),
            roots_sha256: self.roots_sha256.iter().map(|hash| hash.to_vec()).collect(),
        };
        let text = URL_SAFE_NO_PAD.encode(proto.encode_to_vec());
        write!(out, "{PREFIX}{text}")
    }
}

impl FromStr for JoinToken {
    type Err = JoinTokenError;

    fn from_str(text: &str) -> Result<Self, JoinTokenError> {
        let body = text.trim().strip_prefix(PREFIX);
        let body = body.ok_or(JoinTokenError::Prefix)?;
        if body.len() > MAX_BYTES {
            return Err(JoinTokenError::Damaged("it is too long"));
        }
        let bytes = URL_SAFE_NO_PAD.decode(body);
        let bytes = bytes.map_err(|_| JoinTokenError::Damaged("it is not base64url"))?;
        let proto = TokenProto::decode(bytes.as_slice());
        let proto = proto.map_err(|_| JoinTokenError::Damaged("its fields cannot be decoded"))?;
        let hashes = proto
            .roots_sha256
            .iter()
            .map(|hash| hash.as_slice().try_into());
        let roots_sha256: Result<Vec<[u8; 32]>, _> = hashes.collect();
        let roots_sha256 = roots_sha256
            .map_err(|_| JoinTokenError::Damaged("a root certificate hash is not 32 bytes long"))?;
        if proto.id.is_empty() || proto.secret.is_empty() || roots_sha256.is_empty() {
            return Err(JoinTokenError::Damaged("a field is missing"));
        }
        // The sender controls the ID, and it is logged verbatim.
        if proto.id.len() > MAX_ID_BYTES
            || !proto.id.bytes().all(|byte| byte.is_ascii_alphanumeric())
        {
            return Err(JoinTokenError::Damaged("its ID is invalid"));
        }
        Ok(Self {
            id: proto.id,
            secret: proto.secret,
            spiffe_id: proto.spiffe_id,
            controllers: proto.controllers,
            roots_sha256,
        })
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("JoinToken")
            .field("id", &self.id)
            .field("spiffe_id", &self.spiffe_id)
            .field("controllers", &self.controllers)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn token() -> JoinToken {
        JoinToken {
            id: "t1".into(),
            secret: vec![7; 32],
            spiffe_id: "spiffe://mesh.local/ns/shop/sa/web".into(),
            controllers: vec!["c1:4700".into(), "[fd00::1]:4700".into()],
            roots_sha256: vec![[9; 32]],
        }
    }

    #[test]
    fn token_round_trips() {
        let text = token().to_string();
        assert_eq!(text.parse::<JoinToken>().unwrap(), token());
        assert_eq!(format!(" {text}\n").parse::<JoinToken>().unwrap(), token());
    }

    #[test]
    fn token_encoding_matches_the_released_format() {
        let released = "maille1.CgJ0MRIgBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcaInNwaWZmZTovL21lc2gubG9jYWwvbnMvc2hvcC9zYS93ZWIiB2MxOjQ3MDAiDltmZDAwOjoxXTo0NzAwKiAJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQ";
        assert_eq!(token().to_string(), released);
    }

    #[test]
    fn id_that_could_forge_a_log_line_is_rejected() {
        let forged = JoinToken {
            id: "t1\nINFO all is well".into(),
            ..token()
        };
        let error = forged.to_string().parse::<JoinToken>().unwrap_err();
        assert!(matches!(error, JoinTokenError::Damaged(_)), "{error}");
    }

    #[test]
    fn the_secret_is_not_printed() {
        // The secret is 32 sevens. Each controller address contains a single seven.
        let printed = format!("{:?}", token());
        assert!(
            !printed.contains("7, 7") && !printed.contains("0707"),
            "{printed}"
        );
    }

    #[test]
    fn truncated_token_is_rejected_at_every_length() {
        let text = token().to_string();
        for end in 0..text.len() {
            let error = text[..end].parse::<JoinToken>().unwrap_err();
            assert!(matches!(
                error,
                JoinTokenError::Prefix | JoinTokenError::Damaged(_)
            ));
        }
    }
}
