//! Builds typed objects from JSON, for tests.

use serde::de::DeserializeOwned;
use serde_json::Value;

pub(super) fn typed<T: DeserializeOwned>(object: &Value) -> T {
    serde_json::from_value(object.clone()).expect("the object fits its type")
}

pub(super) fn typed_list<T: DeserializeOwned>(objects: &[Value]) -> Vec<T> {
    objects.iter().map(typed).collect()
}
