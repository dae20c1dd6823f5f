//! Custom resources in compact form.
//!
//! Each new leader lists all routes and policies, and keeps them for their statuses. As a `Value`,
//! a small route with its status takes over ten times the memory of its text.

use kube::api::DynamicObject;
use serde_json::Value;

/// A JSON value, held as text.
#[derive(Debug)]
pub(crate) struct CompactJson(Box<str>);

impl CompactJson {
    pub(crate) fn new(value: &Value) -> Self {
        Self(value.to_string().into())
    }

    pub(crate) fn to_value(&self) -> Value {
        // The value was itself parsed from JSON, so its depth is within the parser's limit.
        serde_json::from_str(&self.0).unwrap_or_default()
    }
}

/// The resources of a list, until the list is complete.
#[derive(Debug, Default)]
pub(super) struct CompactList(Vec<(DynamicObject, CompactJson)>);

impl CompactList {
    pub(super) fn push(&mut self, mut object: DynamicObject) {
        // Only the name and the time of each manager are used.
        for manager in object.metadata.managed_fields.iter_mut().flatten() {
            manager.fields_v1 = None;
        }
        let data = CompactJson::new(&object.data.take());
        self.0.push((object, data));
    }

    /// Decodes one resource at a time.
    pub(super) fn into_objects(self) -> impl Iterator<Item = DynamicObject> {
        self.0.into_iter().map(|(object, data)| DynamicObject {
            data: data.to_value(),
            ..object
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;

    #[test]
    fn a_list_loses_only_the_fields_of_managers() {
        let mut route = json!({
            "apiVersion": "gateway.networking.k8s.io/v1",
            "kind": "HTTPRoute",
            "metadata": {
                "name": "web",
                "labels": {"app": "web"},
                "managedFields": [{"manager": "helm", "fieldsV1": {"f:spec": {}}}],
            },
            "spec": {"rules": [{"name": "\"é\"\n", "weight": 0, "percent": 0.1, "big": u64::MAX}]},
            "status": {"parents": []},
        });
        let mut list = CompactList::default();
        list.push(serde_json::from_value(route.clone()).unwrap());

        route["metadata"]["managedFields"] = json!([{"manager": "helm"}]);
        let objects = Vec::from_iter(list.into_objects());
        assert_eq!(json!(objects), json!([route]));
    }
}
