//! A JSON Patch (RFC 6902) builder that applies each operation as it records it.

use json_patch::jsonptr::PointerBuf;
use json_patch::{
    AddOperation, MoveOperation, Patch, PatchOperation, RemoveOperation, ReplaceOperation,
};
use serde_json::Value;

/// A JSON value with the operations applied to it so far.
#[derive(Debug)]
pub(super) struct PatchBuilder {
    value: Value,
    operations: Vec<PatchOperation>,
}

impl PatchBuilder {
    pub(super) fn new(value: Value) -> Self {
        Self {
            value,
            operations: Vec::new(),
        }
    }

    /// Returns the current value.
    pub(super) fn value(&self) -> &Value {
        &self.value
    }

    /// Returns the value at a path, resolved as in `apply`.
    pub(super) fn get(&self, path: &[&str]) -> Option<&Value> {
        let path = PointerBuf::from_tokens(path.iter().copied());
        self.value.pointer(path.as_str())
    }

    /// Sets the value at a path. Its parent must exist.
    pub(super) fn set(&mut self, path: &[&str], value: Value) {
        let exists = self.get(path).is_some();
        let path = PointerBuf::from_tokens(path.iter().copied());
        self.apply(if exists {
            PatchOperation::Replace(ReplaceOperation { path, value })
        } else {
            PatchOperation::Add(AddOperation { path, value })
        });
    }

    /// Inserts an item into an existing list.
    pub(super) fn insert(&mut self, list: &[&str], index: usize, value: Value) {
        let mut path = PointerBuf::from_tokens(list.iter().copied());
        path.push_back(index);
        self.apply(PatchOperation::Add(AddOperation { path, value }));
    }

    /// Moves an item within a list. Both indices must exist.
    pub(super) fn move_item(&mut self, list: &[&str], from: usize, to: usize) {
        if from != to {
            let list = PointerBuf::from_tokens(list.iter().copied());
            let [from, path] = [from, to].map(|index| list.with_trailing_token(index));
            self.apply(PatchOperation::Move(MoveOperation { from, path }));
        }
    }

    /// Removes the value at a path.
    pub(super) fn remove(&mut self, path: &[&str]) {
        let path = PointerBuf::from_tokens(path.iter().copied());
        self.apply(PatchOperation::Remove(RemoveOperation { path }));
    }

    fn apply(&mut self, operation: PatchOperation) {
        json_patch::patch(&mut self.value, std::slice::from_ref(&operation))
            .expect("callers check a path before they patch it");
        self.operations.push(operation);
    }

    pub(super) fn finish(self) -> (Value, Patch) {
        (self.value, Patch(self.operations))
    }
}
