//! The types of built-in objects, and accessors for the metadata that all of them have.

use std::collections::BTreeMap;

use k8s_openapi::Metadata;
use serde_json::{Value, json};

pub use k8s_openapi::api::admissionregistration::v1::{
    MutatingWebhookConfiguration, ValidatingWebhook,
};
pub use k8s_openapi::api::apps::v1::{DaemonSet, ReplicaSet, StatefulSet};
pub use k8s_openapi::api::batch::v1::Job;
pub use k8s_openapi::api::coordination::v1::Lease;
pub use k8s_openapi::api::core::v1::{
    ConfigMap, Container, ContainerStatus, Event, Namespace, Node, Pod, PodTemplateSpec, Service,
    ServicePort,
};
pub use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
pub use k8s_openapi::api::storage::v1::StorageClass;
pub use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
pub use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
pub use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
pub use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;

/// Accessors for an object's metadata.
pub trait ObjectExt: Metadata<Ty = ObjectMeta> {
    fn name(&self) -> &str {
        self.metadata().name.as_deref().unwrap_or_default()
    }

    /// Returns the namespace, which is empty for a cluster-scoped object.
    fn namespace(&self) -> &str {
        self.metadata().namespace.as_deref().unwrap_or_default()
    }

    /// Returns `<namespace>/<name>`.
    fn qualified_name(&self) -> String {
        format!("{}/{}", self.namespace(), self.name())
    }

    fn label(&self, key: &str) -> Option<&str> {
        entry(&self.metadata().labels, key)
    }

    fn annotation(&self, key: &str) -> Option<&str> {
        entry(&self.metadata().annotations, key)
    }

    /// Returns the labels in the form that [`xds_api::network_policy::selects`] takes.
    fn labels_json(&self) -> Value {
        json!(self.metadata().labels)
    }
}

impl<T: Metadata<Ty = ObjectMeta>> ObjectExt for T {}

/// Looks up a key in an optional map, such as a ConfigMap's `data`.
pub fn entry<'a>(map: &'a Option<BTreeMap<String, String>>, key: &str) -> Option<&'a str> {
    map.as_ref()?.get(key).map(String::as_str)
}

/// Returns the object with this name.
pub fn find_named<'a, T: ObjectExt>(objects: &'a [T], name: &str) -> Option<&'a T> {
    objects.iter().find(|object| object.name() == name)
}
