//! `ExternalAuthPolicy`: a server outside the proxy allows or denies each request.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    Duration, LabelSelector, PortRef, WorkloadSelection, is_default,
    jwt_policy::JwtExemption,
    ordered,
    policy_target::{AttachedPolicy, PolicyTarget, RoutedBackends},
    route::http::external_auth::{AuthProtocol, GrpcAuth, HttpAuth},
    route::{BackendRef, ServiceKind},
};

/// Covers an authorizer that refreshes a session at its identity provider.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a check to an authorizer for each request to some workloads, or to a Gateway. The request
/// proceeds only if the authorizer allows it. Opaque connections to the targeted ports are denied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ExternalAuthPolicySpec {
    /// The Service, port, Gateway, listener, route or rule to which the policy applies. The
    /// backends' sidecars enforce the policy of a route that has a Service as its parent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub target_ref: Option<PolicyTarget>,
    /// Selects workloads by label. Mutually exclusive with `targetRef`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub selector: Option<LabelSelector>,
    /// Restricts the policy to these ports of the workloads, by number or by the name that each
    /// workload gives the port. Without `selector`, it covers them in the whole namespace. Mutually
    /// exclusive with `targetRef`. Default: all ports.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(length(min = 1))]
    pub ports: Vec<PortRef>,
    /// Whether the policy extends to the other backends to which routes send its traffic, such as a
    /// canary or a mirror. Default: `Enforce`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub routed_backends: Option<RoutedBackends>,
    /// The authorizer. A Service in another namespace needs a ReferenceGrant. Default: the gateway
    /// routes the check like a request for `http.checkPath` on the request's host.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("omit" = ["weight", "filters"]))]
    pub backend_ref: Option<BackendRef>,
    /// The authorizer's protocol. Default: `HTTP`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub protocol: AuthProtocol,
    /// The settings for the protocol `HTTP`, which needs `path` or `checkPath`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub http: HttpAuth,
    /// The settings for the protocol `GRPC`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub grpc: GrpcAuth,
    /// The time limit of a check, at most 60s. Default: `5s`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeout: Option<Duration>,
    /// The requests that are not checked. Any one entry must match.
    #[serde(default, skip_serializing_if = "is_default")]
    pub exempt: Vec<JwtExemption>,
}

impl ExternalAuthPolicySpec {
    /// Returns the timeout, with the default applied.
    pub fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(DEFAULT_TIMEOUT)
    }

    /// Returns the path of a field without which Envoy's check would go to another resource.
    pub fn native_only_field(&self) -> Option<&'static str> {
        let mut backends = self.backend_ref.iter();
        if backends.any(|it| it.kind == ServiceKind::ExternalService) {
            Some("spec.backendRef.kind")
        } else if self.http.host.is_some() {
            Some("spec.http.host")
        } else {
            self.http.method.as_ref().map(|_| "spec.http.method")
        }
    }

    /// Returns whether both policies send the same check, and treat its result alike.
    pub fn has_same_check(&self, other: &Self) -> bool {
        self.backend_ref == other.backend_ref
            && self.protocol == other.protocol
            && self.http == other.http
            && self.grpc == other.grpc
    }
}

impl AttachedPolicy for ExternalAuthPolicySpec {
    fn target(&self) -> Option<&PolicyTarget> {
        self.target_ref.as_ref()
    }

    fn selection(&self) -> WorkloadSelection<'_> {
        WorkloadSelection {
            selector: self.selector.as_ref(),
            ports: &self.ports,
        }
    }
}
