//! `AuthorizationPolicy`: access control. Deny policies are evaluated first. Then, if any allow
//! policy selects the port, one of them must match.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    LabelSelector, PortRef, StringFormat, WorkloadSelection, is_default, ordered,
    policy_target::{PolicyTarget, RoutedBackends},
    route::ServiceKind,
};
use crate::kinds::gateway::listener::NamespaceSelector;

/// The warning for a rule whose `from` has been emptied.
pub const MATCHES_EVERY_CLIENT: &str = "without entries, the rule matches every client, also in plaintext; to match none, remove the rule";
/// The warning for a rule whose `to` has been emptied.
pub const MATCHES_EVERY_OPERATION: &str =
    "without entries, the rule matches every port, path and method; to match none, remove the rule";

/// Controls which clients may call which workloads. Deny policies are evaluated first, and any
/// match denies the request. Then, if any Allow policy applies to the port, one of its rules must
/// match. A plaintext client has no identity, so it matches no Allow rule that names one, and every
/// such Deny rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct AuthorizationPolicySpec {
    /// Selects workloads by label. Mutually exclusive with `targetRef`. Default: all workloads in
    /// the namespace.
    #[serde(default, skip_serializing_if = "is_default")]
    pub selector: Option<LabelSelector>,
    /// Restricts the policy to these ports of the workloads, by number or by the name that each
    /// workload gives the port. Without `selector`, it covers them in the whole namespace. Mutually
    /// exclusive with `targetRef`. Default: all ports.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(length(min = 1))]
    pub ports: Vec<PortRef>,
    /// Selects the workloads behind a Service, on the Service's target ports. It can also
    /// select a Gateway, a listener, or a route or rule that has only Gateways as parents.
    /// Default: all workloads in the namespace.
    #[serde(default, skip_serializing_if = "is_default")]
    pub target_ref: Option<PolicyTarget>,
    /// Whether the policy extends to the other backends to which routes send its traffic, such as a
    /// canary or a mirror. Default: `Enforce`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub routed_backends: Option<RoutedBackends>,
    /// The action to take when a rule matches. `RequireMTLS` has no rules, and gives the selected
    /// ports the mTLS mode `Strict`, whatever MeshSettings specifies. Default: `Allow`.
    #[serde(default)]
    pub action: Action,
    /// Applies this `Allow` policy only to ports that no ordinary `Allow` policy covers. A fallback
    /// with a `selector` also replaces those without one. Default: `false`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub fallback: bool,
    /// Audit mode. Traffic that the policy would deny is allowed, counted and recorded in the
    /// access log. Default: `false`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub audit: bool,
    /// The policy matches if any rule matches. An empty rule (`{}`) matches everything.
    /// Default: none (`Allow` allows nothing, `Deny` denies nothing).
    #[serde(default, skip_serializing_if = "is_default")]
    pub rules: Vec<AuthorizationRule>,
    /// Applies a policy of `maille-system` to the selected namespaces, or with `{}` to all. Such an
    /// `Allow` policy only adds access. Default: the policy's own namespace.
    #[serde(default, skip_serializing_if = "is_default")]
    pub namespace_selector: Option<NamespaceSelector>,
}

impl AuthorizationPolicySpec {
    /// Returns whether the policy selects namespaces, instead of applying to its own.
    pub const fn is_mesh_wide(&self) -> bool {
        self.namespace_selector.is_some()
    }

    /// Returns the `selector` and the `ports`, which apply if there is no `targetRef`.
    pub fn selection(&self) -> WorkloadSelection<'_> {
        WorkloadSelection {
            selector: self.selector.as_ref(),
            ports: &self.ports,
        }
    }

    /// Returns whether `other` is a fallback that yields to this policy on a port that both cover.
    /// A policy in audit mode never replaces an enforced one, and a mesh-wide one replaces none.
    pub fn replaces(&self, other: &Self) -> bool {
        other.fallback
            && !self.is_mesh_wide()
            && self.action == Action::Allow
            && (other.audit || !self.audit)
            && (!self.fallback || (self.selector.is_some() && other.selector.is_none()))
    }
}

/// A reference to a Service in the policy's namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct TargetRef {
    /// The API group, which is `maille.dev` for an ExternalService and `multicluster.x-k8s.io` for
    /// a ServiceImport. Default: core.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("enum" = ["", "maille.dev", "multicluster.x-k8s.io"]))]
    pub group: String,
    /// The kind of the target. Default: `Service`.
    #[serde(default)]
    pub kind: ServiceKind,
    /// The name of a Service in the policy's namespace.
    #[schemars(extend("format" = StringFormat::Label))]
    pub name: String,
    /// Restricts the policy to one port of the Service. Default: all ports.
    #[serde(default, skip_serializing_if = "is_default")]
    pub port: Option<u16>,
}

/// The action for requests that match a policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub enum Action {
    #[default]
    Allow,
    Deny,
    #[serde(rename = "RequireMTLS")]
    RequireMtls,
}

impl Action {
    /// Returns the action as manifests spell it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Allow => "Allow",
            Self::Deny => "Deny",
            Self::RequireMtls => "RequireMTLS",
        }
    }
}

/// A rule, which matches if both `from` and `to` do. An empty list matches anything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct AuthorizationRule {
    /// The clients to match. Any one entry must match. Default: any client, including plaintext
    /// clients.
    #[serde(default, skip_serializing_if = "is_default")]
    pub from: Vec<Source>,
    /// The operations to match. Any one entry must match. Default: any operation.
    #[serde(default, skip_serializing_if = "is_default")]
    pub to: Vec<Operation>,
}

/// Conditions on the client. Every non-empty list must match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Source {
    /// Client SPIFFE IDs, exact or with one trailing `*`. Default: any.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::IdentityPattern))]
    pub identities: Vec<String>,
    /// SPIFFE IDs that the client must not have. With this field, plaintext clients match only in a
    /// `Deny` policy.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::IdentityPattern))]
    pub not_identities: Vec<String>,
    /// Trust domains of the client's identity, to which `namespaces` and `notNamespaces` then
    /// refer. A source allows a client of a peered mesh only if it names that mesh's trust domain,
    /// here or in `identities`. With this field, a source matches no plaintext client.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::TrustDomain))]
    pub trust_domains: Vec<String>,
    /// Namespaces of the client's identity. Without `trustDomains`, they are those of this mesh in
    /// an `Allow` policy, and those of every mesh in a `Deny` policy. Default: any.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Label))]
    pub namespaces: Vec<String>,
    /// Namespaces that the client must not be in. With this field, plaintext clients match only in
    /// a `Deny` policy.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Label))]
    pub not_namespaces: Vec<String>,
    /// Networks that contain the source address of the connection. Headers such as
    /// `X-Forwarded-For` are never used. Default: any.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Network))]
    pub networks: Vec<String>,
    /// Networks that must not contain the source address of the connection.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Network))]
    pub not_networks: Vec<String>,
    /// Conditions on the claims of the token that a JWTPolicy has verified. All must match. On an
    /// opaque connection, a rule with claims matches only in a `Deny` policy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub claims: Vec<super::jwt_policy::ClaimCondition>,
    /// Requires a client certificate that a gateway has verified. `{}` matches any such
    /// certificate. Only for a policy on a Gateway or its routes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub client_certificate: Option<CertificateCondition>,
}

/// Conditions on the certificate of a gateway's client. Every non-empty list must match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct CertificateCondition {
    /// Subjects as in RFC 4514, such as `CN=till,O=Shop`, exact or with one trailing `*`.
    /// Default: any.
    #[serde(default, skip_serializing_if = "is_default")]
    pub subjects: Vec<String>,
    /// DNS names among the subject alternative names. `*.example.com` matches subdomains at any
    /// depth. Default: any.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HostPattern))]
    pub dns_names: Vec<String>,
    /// URIs among the subject alternative names, exact or with one trailing `*`. Default: any.
    #[serde(default, skip_serializing_if = "is_default")]
    pub uris: Vec<String>,
}

/// Conditions on the request. Every non-empty list must match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Operation {
    /// Ports of the workload, not of the Service. Default: all.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ports: Vec<u16>,
    /// Ports of the workload to exclude.
    #[serde(default, skip_serializing_if = "is_default")]
    pub not_ports: Vec<u16>,
    /// HTTP methods. On an opaque connection, a rule with methods, paths, hosts or headers matches
    /// only in a `Deny` policy. Default: all.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Method))]
    pub methods: Vec<String>,
    /// HTTP methods to exclude.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Method))]
    pub not_methods: Vec<String>,
    /// Request paths, exact or with one trailing `*`. Default: all.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::PathPattern))]
    pub paths: Vec<String>,
    /// Request paths to exclude, exact or with one trailing `*`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::PathPattern))]
    pub not_paths: Vec<String>,
    /// Request hosts (`Host` or `:authority`). The request's letter case, port and trailing dot are
    /// ignored. `*.example.com` matches subdomains at any depth. Default: all.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HostPattern))]
    pub hosts: Vec<String>,
    /// Request hosts to exclude.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HostPattern))]
    pub not_hosts: Vec<String>,
    /// Conditions on request headers. All must match.
    #[serde(default, skip_serializing_if = "is_default")]
    pub headers: Vec<HeaderCondition>,
}

impl Operation {
    /// Returns whether the entry applies to a port. `None` means a port that no policy mentions.
    pub fn includes_port(&self, port: Option<u16>) -> bool {
        (self.ports.is_empty() || port.is_some_and(|port| self.ports.contains(&port)))
            && port.is_none_or(|port| !self.not_ports.contains(&port))
    }
}

/// A condition on one request header. It needs `values`, `notValues` or both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct HeaderCondition {
    /// The name of the header, in any letter case.
    #[schemars(extend("format" = StringFormat::HeaderName))]
    pub name: String,
    /// Values of the header, exact or with one trailing `*`. A lone `*` matches if the header is
    /// present. Default: any, or no header.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::ValuePattern))]
    pub values: Vec<String>,
    /// Values to exclude. A request without the header has none of them.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::ValuePattern))]
    pub not_values: Vec<String>,
}
