//! The target of a policy that attaches to a Service, a Gateway, a route, or a part of one.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Kind, ObjectValidator, Spec, StringFormat, WorkloadSelection, is_default, ordered};

/// The `spec` of a kind that attaches by a [`PolicyTarget`].
pub trait AttachedPolicy: Spec {
    /// Returns the policy's `targetRef`, which it has unless it has a `selector` or `ports`.
    fn target(&self) -> Option<&PolicyTarget>;

    /// Returns the `selector` and the `ports`, which apply if there is no `targetRef`.
    fn selection(&self) -> WorkloadSelection<'_> {
        WorkloadSelection::default()
    }

    /// Formats the target or the selection.
    fn target_text(&self) -> String {
        let selection = || self.selection().to_string();
        self.target().map_or_else(selection, ToString::to_string)
    }

    /// Validates the target or the selector of a policy that may have either.
    fn validate_target(&self, routed: Option<RoutedBackends>, validator: &mut ObjectValidator<'_>) {
        let selection = self.selection();
        selection.validate(self.target().is_some(), validator);
        match (self.target(), selection.selector) {
            (Some(target), None) => {
                target.validate(validator);
                target.validate_routed_backends(routed, validator);
            }
            (None, Some(selector)) if is_default(selector) => {
                let message = "an empty selector matches nothing; add a label";
                validator.error("spec.selector.matchLabels", message);
            }
            (None, _) if !selection.is_everything() => {}
            _ => validator.error(
                "spec.targetRef",
                "set either `targetRef`, or one or both of `selector` and `ports`",
            ),
        }
    }
}

/// A reference to a Service, a Gateway or a route in the policy's namespace, or to a part of one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct PolicyTarget {
    /// The API group. Default: the group of `kind`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("enum" = ["", "gateway.networking.k8s.io"]))]
    pub group: String,
    /// The kind of the target. Default: `Service`.
    #[serde(default)]
    pub kind: TargetKind,
    /// The name of the target, in the policy's namespace.
    #[schemars(extend("format" = StringFormat::Subdomain))]
    pub name: String,
    /// Restricts the policy to one port of a Service. Default: all ports.
    #[serde(default, skip_serializing_if = "is_default")]
    pub port: Option<u16>,
    /// Restricts the policy to a route's rule or a Gateway's listener with this name. Default: all.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Subdomain))]
    pub section_name: Option<String>,
}

/// The kinds to which a policy can attach.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TargetKind {
    /// core v1 `Service`.
    #[default]
    Service,
    /// Gateway API's `HTTPRoute`.
    #[serde(rename = "HTTPRoute")]
    HttpRoute,
    /// Gateway API's `GRPCRoute`.
    #[serde(rename = "GRPCRoute")]
    GrpcRoute,
    /// Gateway API's `TLSRoute`, for an `AuthorizationPolicy` only.
    #[serde(rename = "TLSRoute")]
    TlsRoute,
    /// Gateway API's `TCPRoute`, for an `AuthorizationPolicy` only.
    #[serde(rename = "TCPRoute")]
    TcpRoute,
    /// Gateway API's `Gateway`.
    Gateway,
}

/// The treatment of the other backends to which a route or failover sends a policy's traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RoutedBackends {
    /// The Services of the policy's namespace enforce it too. Any other backend is reported.
    Enforce,
    /// Like `Enforce`, but a backend that the policy cannot reach is intended, and not reported.
    EnforceWherePossible,
    /// The backends do not enforce the policy. That is intended, and not reported.
    Exempt,
}

impl RoutedBackends {
    /// Returns whether the policy is extended to those backends.
    pub const fn extends(self) -> bool {
        matches!(self, Self::Enforce | Self::EnforceWherePossible)
    }
}

impl PolicyTarget {
    /// Returns the kind of the targeted object.
    pub const fn object_kind(&self) -> Kind {
        match self.kind {
            TargetKind::Service => Kind::Service,
            TargetKind::HttpRoute => Kind::HttpRoute,
            TargetKind::GrpcRoute => Kind::GrpcRoute,
            TargetKind::TlsRoute => Kind::TlsRoute,
            TargetKind::TcpRoute => Kind::TcpRoute,
            TargetKind::Gateway => Kind::Gateway,
        }
    }

    /// Returns whether both refer to the same part of the same object. `group` is optional, so it
    /// is not compared.
    pub fn is_same(&self, other: &Self) -> bool {
        self.kind == other.kind
            && self.name == other.name
            && self.port == other.port
            && self.section_name == other.section_name
    }

    /// Validates the target of a policy that applies only to requests.
    pub fn validate(&self, validator: &mut ObjectValidator<'_>) {
        if self.object_kind().routes_connections() {
            let message = "this policy applies to requests; target an HTTPRoute or a GRPCRoute";
            validator.error("spec.targetRef.kind", message);
        }
        self.validate_fields(validator);
    }

    /// Reports a `routedBackends` in a policy that a Gateway enforces before it routes.
    pub(crate) fn validate_routed_backends(
        &self,
        value: Option<RoutedBackends>,
        validator: &mut ObjectValidator<'_>,
    ) {
        if value.is_some() && self.kind == TargetKind::Gateway {
            let message =
                "a Gateway's policy covers the backends of all its routes; remove this field";
            validator.error("spec.routedBackends", message);
        }
    }

    /// Reports the fields of `spec.targetRef` that do not suit its kind.
    pub(crate) fn validate_fields(&self, validator: &mut ObjectValidator<'_>) {
        if self.kind != TargetKind::Service {
            if self.port.is_some() {
                let message = if self.kind == TargetKind::Gateway {
                    "`port` selects a Service's port; select a listener with `sectionName`"
                } else {
                    "a route has no ports; select one of its rules with `sectionName`"
                };
                validator.error("spec.targetRef.port", message);
            }
            return;
        }
        if !self.group.is_empty() {
            let message = "a Service is in the core group; remove `group`, or set a route's `kind`";
            validator.error("spec.targetRef.group", message);
        }
        if self.section_name.is_some() {
            let message =
                "`sectionName` selects a route's rule; select a Service's port with `port`";
            validator.error("spec.targetRef.sectionName", message);
        }
    }
}

impl fmt::Display for PolicyTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.object_kind(), self.name)?;
        match (self.port, &self.section_name) {
            (Some(port), _) => write!(f, ":{port}"),
            (None, Some(rule)) => write!(f, "#{rule}"),
            (None, None) => Ok(()),
        }
    }
}
