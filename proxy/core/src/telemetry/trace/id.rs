//! Trace IDs and span IDs. Zero is invalid in every format.

use bytes::Bytes;
use std::fmt;
use std::num::{NonZeroU64, NonZeroU128};

/// The ID of a trace. It displays as 32 lowercase hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceId(NonZeroU128);

/// The ID of a span. It displays as 16 lowercase hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SpanId(NonZeroU64);

impl TraceId {
    pub(super) fn random() -> Self {
        Self(NonZeroU128::new(rand::random::<u128>()).unwrap_or(NonZeroU128::MIN))
    }

    /// Parses an ID of exactly this many digits.
    pub(super) fn parse(text: &[u8], digits: usize) -> Option<Self> {
        NonZeroU128::new(parse_hex(text, digits)?).map(Self)
    }

    /// Returns the ID as a 64-bit number, if it fits.
    pub(super) fn to_u64(self) -> Option<u64> {
        u64::try_from(self.0.get()).ok()
    }

    pub(super) fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.0.get().to_be_bytes())
    }
}

impl SpanId {
    pub(super) fn random() -> Self {
        Self(NonZeroU64::new(rand::random::<u64>()).unwrap_or(NonZeroU64::MIN))
    }

    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        let number = u64::try_from(parse_hex(text, 16)?).ok()?;
        NonZeroU64::new(number).map(Self)
    }

    pub(super) fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.0.get().to_be_bytes())
    }
}

impl fmt::Display for TraceId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:032x}", self.0.get())
    }
}

impl fmt::Display for SpanId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:016x}", self.0.get())
    }
}

/// Parses exactly this many lowercase hexadecimal digits, at most 32.
pub(super) fn parse_hex(text: &[u8], digits: usize) -> Option<u128> {
    if text.len() != digits {
        return None;
    }
    text.iter().try_fold(0_u128, |number, &byte| {
        let digit = match byte {
            b'0'..=b'9' => byte - b'0',
            b'a'..=b'f' => byte - b'a' + 10,
            _ => return None,
        };
        Some((number << 4) | u128::from(digit))
    })
}
