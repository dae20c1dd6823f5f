//! Limits on one input.

use super::ErrorKind;

/// The memory of one parsed input: about a million values, or 10,000 typical objects.
pub const MAX_MEMORY_BYTES: usize = 64 << 20;
/// The nesting of lists and maps. It is far above any Kubernetes object, and bounds recursion.
pub const MAX_DEPTH: usize = 100;

/// The memory of one key or value, without its text.
pub(super) const VALUE_BYTES: usize = 64;
/// The memory that even a tiny input may use, so that ordinary aliases always fit.
const BASE_BYTES: usize = 8 << 20;
/// The memory for each byte of input. Without aliases, a value takes at least two bytes.
const BYTES_PER_INPUT_BYTE: usize = VALUE_BYTES / 2;

/// The memory that all documents of one input may use together.
#[derive(Debug)]
pub struct Budget {
    limit: usize,
    used: usize,
}

impl Budget {
    /// Returns the budget of an input of this many bytes, in one file or several.
    pub fn for_input(bytes: usize) -> Self {
        let limit = Self::for_filter(bytes).limit.min(MAX_MEMORY_BYTES);
        Self { limit, used: 0 }
    }

    /// Returns the budget of a local filter such as `inject`, which may read a cluster's pods.
    ///
    /// It bounds the expansion of aliases, but admits every input without them.
    pub fn for_filter(bytes: usize) -> Self {
        let scaled = bytes.saturating_mul(BYTES_PER_INPUT_BYTE);
        let limit = scaled.saturating_add(BASE_BYTES);
        Self { limit, used: 0 }
    }

    /// Returns the whole budget, in bytes.
    pub const fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the bytes that were charged so far.
    pub const fn used(&self) -> usize {
        self.used
    }

    /// Charges memory before it is allocated.
    pub(super) fn charge(&mut self, bytes: usize) -> Result<(), ErrorKind> {
        if bytes > self.limit - self.used {
            return Err(ErrorKind::TooLarge);
        }
        self.used += bytes;
        Ok(())
    }
}
