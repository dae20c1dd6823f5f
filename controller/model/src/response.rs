//! The result of applying a command. It is cached, so that a retried write gets the same response.

pub(crate) mod cache;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;

use super::{
    Kind, ObjectKey,
    codec::{DecodeError, check_enum, decode_strict, expect_version, take_u16},
};

/// The result of applying a command.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ApplyResult {
    /// The mesh index after the command.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// For object writes: the outcome of each object, in command order.
    #[prost(message, repeated, tag = "2")]
    pub objects: Vec<ObjectOutcome>,
    /// For issuance: the number of the first record.
    #[prost(uint64, tag = "3")]
    pub first_record: u64,
    /// Number of items that were skipped, for example because their instance does not exist.
    #[prost(uint32, tag = "4")]
    pub skipped: u32,
    /// Set if the command was rejected and changed nothing.
    #[prost(message, optional, tag = "5")]
    pub rejection: Option<Rejection>,
}

/// The outcome of writing one object.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ObjectOutcome {
    #[prost(message, required, tag = "1")]
    pub key: ObjectKey,
    #[prost(enumeration = "WriteOutcome", tag = "2")]
    pub outcome: i32,
}

/// The effect of a write on an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum WriteOutcome {
    Unchanged = 0,
    Created = 1,
    Configured = 2,
    Deleted = 3,
}

/// Why a command was rejected.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Rejection {
    /// Machine-readable reason.
    #[prost(enumeration = "RejectionCode", tag = "1")]
    pub code: i32,
    /// The problem and how to fix it.
    #[prost(string, tag = "2")]
    pub message: String,
    /// For object writes: all errors of each object.
    #[prost(message, repeated, tag = "3")]
    pub problems: Vec<ObjectProblem>,
}

impl Rejection {
    /// Creates a rejection without per-object errors.
    pub fn new(code: RejectionCode, message: impl Into<String>) -> Self {
        Self {
            code: code as i32,
            message: message.into(),
            problems: Vec::new(),
        }
    }
}

/// Machine-readable reason for a rejection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum RejectionCode {
    /// The input is invalid in any state.
    Invalid = 0,
    /// The named item does not exist.
    NotFound = 1,
    /// A precondition failed, or the name is taken.
    Conflict = 2,
    /// The objects are inconsistent with each other. See `problems`.
    BrokenReferences = 3,
    /// A limit is reached.
    Exhausted = 4,
    /// The token was already used.
    TokenUsed = 5,
    /// The token has expired.
    TokenExpired = 6,
    /// A newer process has registered under the instance's name.
    Superseded = 7,
    /// The client has since written with a higher sequence number.
    OutOfSequence = 8,
    /// The certificate or the identity is revoked.
    Revoked = 9,
}

/// An error in one object of a write, in the context of the others.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct ObjectProblem {
    #[prost(message, required, tag = "1")]
    pub key: ObjectKey,
    /// The field's path, for example `spec.rules[0].backendRefs[1].name`.
    #[prost(string, tag = "2")]
    pub path: String,
    /// The problem and how to fix it.
    #[prost(string, tag = "3")]
    pub message: String,
}

/// Version of the encoding.
const RESPONSE_FORMAT: u16 = 1;

impl ApplyResult {
    /// Creates a rejected result.
    pub fn rejected(index: u64, rejection: Rejection) -> Self {
        Self {
            index,
            rejection: Some(rejection),
            ..Self::default()
        }
    }

    /// Returns `self`, or the rejection as the error.
    pub fn into_result(mut self) -> Result<Self, Rejection> {
        match self.rejection.take() {
            Some(rejection) => Err(rejection),
            None => Ok(self),
        }
    }

    /// Encodes the result for peers and snapshots.
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(self.encoded_len() + 2);
        bytes.put_u16(RESPONSE_FORMAT);
        bytes.put_slice(&self.encode_to_vec());
        bytes.freeze()
    }

    /// Decodes another controller's response. Fails if this binary does not know the format.
    pub fn decode(mut bytes: Bytes) -> Result<Self, DecodeError> {
        expect_version(
            take_u16(&mut bytes, "an answer")?,
            RESPONSE_FORMAT,
            "answer format",
        )?;
        let applied: Self = decode_strict(bytes, "an answer")?;
        for object in &applied.objects {
            check_enum::<Kind>(object.key.kind, "kind")?;
            check_enum::<WriteOutcome>(object.outcome, "outcome")?;
        }
        if let Some(rejection) = &applied.rejection {
            check_enum::<RejectionCode>(rejection.code, "refusal code")?;
        }
        Ok(applied)
    }
}
