//! Versioned bytes: every command, answer and snapshot row carries the version of its format.

use bytes::Bytes;
use prost::Message;

/// Bytes that this binary cannot read. A log entry or a snapshot that gives it must stop the process: to skip it would
/// split the cluster.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The bytes end too early.
    #[error("{what} is truncated: found {have} of {need} bytes")]
    Truncated {
        /// What was read.
        what: &'static str,
        /// Bytes that are there.
        have: usize,
        /// Bytes that are needed.
        need: usize,
    },
    /// A number that this binary does not know.
    #[error(
        "{what} {number} is unknown to this version of maille-controller; upgrade to the newest version running in the cluster, or later"
    )]
    Unknown {
        /// What was read.
        what: &'static str,
        /// The number.
        number: u64,
    },
    /// Fields that this binary does not know. Without them it would agree on something else than the others.
    #[error(
        "{0} has fields that are unknown to this version of maille-controller; upgrade to the newest version running in the cluster, or later"
    )]
    UnknownFields(&'static str),
    /// Bytes that are not what they should be.
    #[error("{what} cannot be read")]
    Malformed {
        /// What was read.
        what: &'static str,
        /// Why.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// A snapshot whose parts do not fit together.
    #[error("the snapshot is inconsistent: {0}")]
    Inconsistent(String),
    /// The source of the bytes failed.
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

/// SHA-256.
pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes);
    digest
        .as_ref()
        .try_into()
        .expect("SHA-256 is 32 bytes long by definition")
}

/// Takes a big-endian number off the front.
pub(super) fn take_u16(bytes: &mut Bytes, what: &'static str) -> Result<u16, DecodeError> {
    let head = take(bytes, 2, what)?;
    Ok(u16::from_be_bytes([head[0], head[1]]))
}

/// Takes a big-endian number off the front.
pub(super) fn take_u32(bytes: &mut Bytes, what: &'static str) -> Result<u32, DecodeError> {
    let head = take(bytes, 4, what)?;
    Ok(u32::from_be_bytes([head[0], head[1], head[2], head[3]]))
}

/// Takes so many bytes off the front.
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

/// Refuses versions other than this one.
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

/// Reads a message that holds nothing which this binary does not know: it would write as many bytes.
pub(super) fn decode_strict<M: Message + Default>(
    bytes: Bytes,
    what: &'static str,
) -> Result<M, DecodeError> {
    let length = bytes.len();
    let message = M::decode(bytes).map_err(|source| DecodeError::malformed(what, source))?;
    if message.encoded_len() < length {
        return Err(DecodeError::UnknownFields(what));
    }
    Ok(message)
}

/// Refuses a number that the enumeration does not have.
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
