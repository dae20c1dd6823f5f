//! Limits that bound the stack, the memory and the time of rendering any template.

use std::cell::Cell;

use serde_json::Value;

use super::OffsetError;

/// The nesting of actions and parentheses in one file. The charts need fewer than ten levels.
pub(super) const MAX_NESTING: usize = 40;
/// The nesting of actions, parentheses and includes at which a further include is rejected.
pub(super) const MAX_INCLUDE_DEPTH: usize = 100;
/// The bytes that one rendering may copy, far more than the charts need with any real values.
pub(super) const MAX_WORK: usize = 64 << 20;
/// The cost of one value, without its text.
const VALUE_BYTES: usize = 64;

/// The bytes that a rendering has copied so far, with its includes.
#[derive(Default)]
pub(super) struct WorkBudget(Cell<usize>);

impl WorkBudget {
    /// Charges a value that the template computes at byte `at`.
    pub(super) fn charge(&self, value: &Value, at: usize) -> Result<(), OffsetError> {
        self.charge_bytes(size(value), at)
    }

    pub(super) fn charge_bytes(&self, bytes: usize, at: usize) -> Result<(), OffsetError> {
        self.0.set(self.0.get().saturating_add(bytes));
        if self.0.get() > MAX_WORK {
            let message =
                format!("rendering copies more than {MAX_WORK} bytes; use smaller values");
            return Err(OffsetError::new(at, message));
        }
        Ok(())
    }
}

fn size(value: &Value) -> usize {
    VALUE_BYTES
        + match value {
            Value::String(text) => text.len(),
            Value::Array(items) => items.iter().map(size).sum(),
            Value::Object(map) => map.iter().map(|(key, value)| key.len() + size(value)).sum(),
            _ => 0,
        }
}
