//! `AuthorizationPolicy`: access control. Deny policies are evaluated first. Then, if any allow
//! policy selects the port, one of them must match.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Kind, Object, Spec, http_route::ServiceKind, is_default};

/// An authorization policy.
pub type AuthorizationPolicy = Object<AuthorizationPolicySpec>;

/// The spec of an `AuthorizationPolicy`. Without `selector` or `targetRef`, it applies to its whole
/// namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AuthorizationPolicySpec {
    /// Selects workloads by label.
    #[serde(default, skip_serializing_if = "is_default")]
    pub selector: Option<LabelSelector>,
    /// Selects the workloads behind a Service, on its target ports.
    #[serde(default, skip_serializing_if = "is_default")]
    pub target_ref: Option<TargetRef>,
    /// The action for matching requests.
    #[serde(default)]
    pub action: Action,
    /// Audit mode: requests that the policy would deny are allowed, counted and logged.
    #[serde(default, skip_serializing_if = "is_default")]
    pub audit: bool,
    /// Any rule may match. Without rules, `Allow` allows nothing and `Deny` denies nothing.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rules: Vec<AuthorizationRule>,
}

impl Spec for AuthorizationPolicySpec {
    const KIND: Kind = Kind::AuthorizationPolicy;
}

/// A label selector.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LabelSelector {
    /// The labels that must all match. At least one is required.
    pub match_labels: BTreeMap<String, String>,
}

/// A reference to a Service in the policy's namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TargetRef {
    /// Empty, for the core API group.
    #[serde(default, skip_serializing_if = "is_default")]
    pub group: String,
    /// Always `Service`.
    #[serde(default)]
    pub kind: ServiceKind,
    /// The Service's name.
    pub name: String,
    /// One port of the Service. Defaults to all ports.
    #[serde(default, skip_serializing_if = "is_default")]
    pub port: Option<u16>,
}

/// The action for requests that match a policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub enum Action {
    #[default]
    Allow,
    Deny,
}

/// A rule, which matches if both `from` and `to` do. An empty list matches anything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AuthorizationRule {
    /// Any source may match. Empty matches every client, even one without a certificate.
    #[serde(default, skip_serializing_if = "is_default")]
    pub from: Vec<Source>,
    /// Any operation may match. Empty matches every request.
    #[serde(default, skip_serializing_if = "is_default")]
    pub to: Vec<Operation>,
}

/// Conditions on the client. Every non-empty list must match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Source {
    /// SPIFFE IDs, exact or with one `*` at the end.
    #[serde(default, skip_serializing_if = "is_default")]
    pub identities: Vec<String>,
    /// Namespaces of the client's identity.
    #[serde(default, skip_serializing_if = "is_default")]
    pub namespaces: Vec<String>,
}

/// Conditions on the request. Every non-empty list must match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Operation {
    /// The workload's ports.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ports: Vec<u16>,
    /// HTTP methods, in upper case.
    #[serde(default, skip_serializing_if = "is_default")]
    pub methods: Vec<String>,
    /// Exact paths, or prefixes with one `*` at the end.
    #[serde(default, skip_serializing_if = "is_default")]
    pub paths: Vec<String>,
}
