//! A value that is changed step by step, and the JSON patch (RFC 6902) that says the same.

use json_patch::jsonptr::PointerBuf;
use json_patch::{
    AddOperation, MoveOperation, Patch, PatchOperation, RemoveOperation, ReplaceOperation,
};
use serde_json::Value;

/// A value under change.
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

    /// What it is by now.
    pub(super) fn value(&self) -> &Value {
        &self.value
    }

    /// What stands at a place, found as `apply` finds it.
    pub(super) fn get(&self, path: &[&str]) -> Option<&Value> {
        let path = PointerBuf::from_tokens(path.iter().copied());
        self.value.pointer(path.as_str())
    }

    /// Sets what stands at a place. What holds it must be there.
    pub(super) fn set(&mut self, path: &[&str], value: Value) {
        let exists = self.get(path).is_some();
        let path = PointerBuf::from_tokens(path.iter().copied());
        self.apply(match exists {
            true => PatchOperation::Replace(ReplaceOperation { path, value }),
            false => PatchOperation::Add(AddOperation { path, value }),
        });
    }

    /// Puts an item into a list that is there.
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

    /// Takes away what stands at a place.
    pub(super) fn remove(&mut self, path: &[&str]) {
        let path = PointerBuf::from_tokens(path.iter().copied());
        self.apply(PatchOperation::Remove(RemoveOperation { path }));
    }

    fn apply(&mut self, operation: PatchOperation) {
        json_patch::patch(&mut self.value, std::slice::from_ref(&operation))
            .expect("only places are named that were looked at before");
        self.operations.push(operation);
    }

    pub(super) fn finish(self) -> (Value, Patch) {
        (self.value, Patch(self.operations))
    }
}
