//! Versioned encoding: every command, response and snapshot row carries its format version.

use bytes::Bytes;
use prost::Message;

/// Bytes that this binary cannot decode. In a log entry or snapshot this is fatal, because skipping
/// them would make the replicas diverge.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The input is truncated.
    #[error("{what} is truncated: found {have} of {need} bytes")]
    Truncated {
        /// The item being decoded.
        what: &'static str,
        /// Bytes available.
        have: usize,
        /// Bytes required.
        need: usize,
    },
    /// A version or enum value that this binary does not know.
    #[error(
        "{what} {number} is unknown to this version of maille-controller; upgrade to the newest version running in the cluster, or later"
    )]
    Unknown {
        /// The item being decoded.
        what: &'static str,
        number: u64,
    },
    /// Fields that this binary does not know. Ignoring them would make this replica diverge.
    #[error(
        "{0} has fields that are unknown to this version of maille-controller; upgrade to the newest version running in the cluster, or later"
    )]
    UnknownFields(&'static str),
    /// The input is malformed.
    #[error("{what} cannot be read")]
    Malformed {
        /// The item being decoded.
        what: &'static str,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// A snapshot whose parts are inconsistent.
    #[error("the snapshot is inconsistent: {0}")]
    Inconsistent(String),
    /// Reading the input failed.
    #[error("the data cannot be read")]
    Read(#[from] std::io::Error),
}

impl DecodeError {
    pub(super) fn malformed(
        what: &'static str,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Self {
        Self::Malformed {
            what,
            source: source.into(),
        }
    }
}

/// Returns the SHA-256 digest.
pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes);
    digest
        .as_ref()
        .try_into()
        .expect("SHA-256 is 32 bytes long by definition")
}

/// Consumes a big-endian `u16`.
pub(super) fn take_u16(bytes: &mut Bytes, what: &'static str) -> Result<u16, DecodeError> {
    let head = take(bytes, 2, what)?;
    Ok(u16::from_be_bytes([head[0], head[1]]))
}

/// Consumes a big-endian `u32`.
pub(super) fn take_u32(bytes: &mut Bytes, what: &'static str) -> Result<u32, DecodeError> {
    let head = take(bytes, 4, what)?;
    Ok(u32::from_be_bytes([head[0], head[1], head[2], head[3]]))
}

/// Consumes `count` bytes.
pub(super) fn take(
    bytes: &mut Bytes,
    count: usize,
    what: &'static str,
) -> Result<Bytes, DecodeError> {
    if bytes.len() < count {
        return Err(DecodeError::Truncated {
            what,
            have: bytes.len(),
            need: count,
        });
    }
    Ok(bytes.split_to(count))
}

/// Rejects any version other than the expected one.
pub(super) fn expect_version(
    version: u16,
    expected: u16,
    what: &'static str,
) -> Result<(), DecodeError> {
    if version == expected {
        Ok(())
    } else {
        Err(DecodeError::Unknown {
            what,
            number: version.into(),
        })
    }
}

/// Decodes a message and rejects unknown fields, which make it re-encode to fewer bytes.
pub(super) fn decode_strict<M: Message + Default>(
    bytes: Bytes,
    what: &'static str,
) -> Result<M, DecodeError> {
    let length = bytes.len();
    // Decoding a slice copies each field. A stored `Bytes` would otherwise share its buffer, and so
    // keep a whole log entry in memory.
    let message = M::decode(&bytes[..]).map_err(|source| DecodeError::malformed(what, source))?;
    if message.encoded_len() < length {
        return Err(DecodeError::UnknownFields(what));
    }
    Ok(message)
}

/// Rejects a value that the enum does not have.
pub(super) fn check_enum<E: TryFrom<i32>>(
    number: i32,
    what: &'static str,
) -> Result<(), DecodeError> {
    match E::try_from(number) {
        Ok(_) => Ok(()),
        Err(_) => Err(DecodeError::Unknown {
            what,
            number: u64::from(number.unsigned_abs()),
        }),
    }
}
