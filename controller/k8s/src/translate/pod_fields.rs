//! The fields of a pod that the mesh reads.
//!
//! The API server accepts timestamps that `k8s_openapi` cannot parse, such as the last second of
//! the year 9999. One such pod would fail every list, so no timestamp is parsed.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference, Time};
use serde::Deserialize;
use serde::de::IgnoredAny;

/// A pod as the API server sends it, without the fields that [`super::pod`] ignores.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct PodFields {
    #[serde(default)]
    metadata: MetadataFields,
    spec: Option<core::PodSpec>,
    status: Option<StatusFields>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct MetadataFields {
    name: Option<String>,
    namespace: Option<String>,
    uid: Option<String>,
    resource_version: Option<String>,
    labels: Option<BTreeMap<String, String>>,
    annotations: Option<BTreeMap<String, String>>,
    owner_references: Option<Vec<OwnerReference>>,
    deletion_timestamp: Option<IgnoredAny>,
}

#[derive(Clone, Debug, Deserialize)]
struct StatusFields {
    phase: Option<String>,
    conditions: Option<Vec<ConditionFields>>,
    #[serde(rename = "podIPs")]
    pod_ips: Option<Vec<core::PodIP>>,
    #[serde(rename = "hostIP")]
    host_ip: Option<String>,
    #[serde(rename = "hostIPs")]
    host_ips: Option<Vec<core::HostIP>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct ConditionFields {
    #[serde(rename = "type")]
    type_: String,
    status: String,
}

impl From<PodFields> for core::Pod {
    fn from(pod: PodFields) -> Self {
        Self {
            metadata: pod.metadata.into(),
            spec: pod.spec,
            status: pod.status.map(Into::into),
        }
    }
}

impl From<MetadataFields> for ObjectMeta {
    fn from(metadata: MetadataFields) -> Self {
        let is_terminating = metadata.deletion_timestamp.is_some();
        Self {
            name: metadata.name,
            namespace: metadata.namespace,
            uid: metadata.uid,
            resource_version: metadata.resource_version,
            labels: metadata.labels,
            annotations: metadata.annotations,
            owner_references: metadata.owner_references,
            deletion_timestamp: is_terminating.then_some(Time(Timestamp::UNIX_EPOCH)),
            ..Self::default()
        }
    }
}

impl From<StatusFields> for core::PodStatus {
    fn from(status: StatusFields) -> Self {
        let conditions = status.conditions.into_iter().flatten();
        let conditions = conditions.map(|condition| core::PodCondition {
            type_: condition.type_,
            status: condition.status,
            ..Default::default()
        });
        Self {
            phase: status.phase,
            conditions: Some(conditions.collect()),
            pod_ips: status.pod_ips,
            host_ip: status.host_ip,
            host_ips: status.host_ips,
            ..Self::default()
        }
    }
}
