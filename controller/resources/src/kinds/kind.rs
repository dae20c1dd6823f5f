//! [`Kind`], and the properties that follow from a kind's declaration.

use std::fmt;

use schemars::{JsonSchema, Schema, SchemaGenerator};

/// The API that defines a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApiGroup {
    /// Kubernetes itself.
    Core,
    /// Gateway API.
    Gateway,
    /// The Multi-Cluster Services API.
    Multicluster,
    /// Maille, which also generates the CRD.
    Maille,
}

/// The part that a kind plays in the mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KindRole {
    /// A route, with parents and backends. Its `spec` implements `RouteSpec`.
    Route,
    /// A policy that its target's clients enforce. Its `spec` implements `AttachedPolicy`.
    ClientPolicy,
    /// A policy that its target's servers enforce. Its `spec` implements `AttachedPolicy`.
    ServerPolicy,
    /// A policy with rules of attachment of its own.
    Policy,
    /// A kind that configures ingress gateways.
    Ingress,
    /// A kind that concerns peered meshes.
    Multicluster,
    /// A kind of which most objects do not concern the mesh. Their manifests have no `spec` that
    /// the mesh uses.
    GeneralPurpose,
    /// Any other kind.
    Other,
}

struct Declaration {
    name: &'static str,
    plural: &'static str,
    short_names: &'static [&'static str],
    group: ApiGroup,
    role: KindRole,
}

macro_rules! declare_kind {
    ($($kind:ident = $number:tt, $spec:ident in $table:ident, $role:ident,
        $name:literal, $plural:literal, $short:tt, $group:ident;)*) => {
        /// The resource kinds. The numbers are part of the Raft log's format.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
        #[repr(i32)]
        pub enum Kind {
            $(#[doc = $name] $kind = $number,)*
        }

        impl Kind {
            /// Every kind, in display order.
            pub const ALL: [Kind; [$($name),*].len()] = [$(Kind::$kind),*];

            const fn declaration(self) -> &'static Declaration {
                match self {
                    $(Kind::$kind => &Declaration {
                        name: $name,
                        plural: $plural,
                        short_names: &$short,
                        group: ApiGroup::$group,
                        role: KindRole::$role,
                    },)*
                }
            }

            /// Returns the JSON Schema of the kind's `spec`.
            pub(crate) fn json_schema(self, generator: &mut SchemaGenerator) -> Schema {
                match self { $(Kind::$kind => super::$spec::json_schema(generator),)* }
            }
        }
    };
}
super::with_kinds!(declare_kind);

impl Kind {
    /// Returns the `kind` as written in manifests.
    pub const fn name(self) -> &'static str {
        self.declaration().name
    }

    /// Returns the plural resource name in the Kubernetes API.
    pub const fn plural(self) -> &'static str {
        self.declaration().plural
    }

    /// Returns the lower-case names that users may type for the kind, the singular first.
    pub fn aliases(self) -> impl Iterator<Item = String> {
        let others = [self.plural()]
            .into_iter()
            .chain(self.declaration().short_names.iter().copied());
        [self.name()]
            .into_iter()
            .chain(others)
            .map(str::to_lowercase)
    }

    /// Returns the API that defines the kind.
    pub const fn group(self) -> ApiGroup {
        self.declaration().group
    }

    /// Returns the part that the kind plays.
    pub const fn role(self) -> KindRole {
        self.declaration().role
    }

    /// Returns the `apiVersion` as written in manifests.
    pub const fn api_version(self) -> &'static str {
        match self.group() {
            ApiGroup::Core => "v1",
            ApiGroup::Gateway => "gateway.networking.k8s.io/v1",
            ApiGroup::Multicluster => "multicluster.x-k8s.io/v1alpha1",
            ApiGroup::Maille => "maille.dev/v1alpha1",
        }
    }

    /// Returns whether objects of this kind decide which workloads get a policy's traffic.
    pub const fn directs_traffic(self) -> bool {
        self.is_route() || matches!(self, Self::Service | Self::Workload | Self::ListenerSet)
    }

    /// Returns whether objects of the kind have no namespace in Kubernetes. The mesh stores them
    /// in the namespace of its settings.
    pub const fn is_cluster_scoped(self) -> bool {
        matches!(
            self,
            Kind::MeshSettings | Kind::GatewayClass | Kind::Namespace | Kind::Peering
        )
    }

    /// Returns whether the kind is one of those that the mesh stores for gateways.
    pub const fn is_gateway_kind(self) -> bool {
        matches!(self.role(), KindRole::Ingress | KindRole::GeneralPurpose)
    }

    /// Returns whether the kind concerns peered meshes.
    pub const fn is_multicluster(self) -> bool {
        matches!(self.role(), KindRole::Multicluster)
    }

    /// Returns whether most objects of the kind do not concern the mesh.
    pub const fn is_general_purpose(self) -> bool {
        matches!(self.role(), KindRole::GeneralPurpose)
    }

    /// Returns whether the kind is a policy that implements `AttachedPolicy`.
    pub const fn is_attached_policy(self) -> bool {
        matches!(self.role(), KindRole::ClientPolicy | KindRole::ServerPolicy)
    }

    /// Returns whether the kind is a policy of which the oldest wins a conflict.
    pub const fn is_ranked_policy(self) -> bool {
        // All rate limits of a request apply.
        (self.is_attached_policy() && !matches!(self, Kind::RateLimitPolicy))
            || matches!(self, Kind::TrafficPolicy | Kind::BackendTlsPolicy)
    }

    /// Returns the field of a manifest that holds the values of the kind's `spec` type.
    pub const fn body_field(self) -> &'static str {
        if matches!(self, Kind::Secret | Kind::ConfigMap) {
            "data"
        } else {
            "spec"
        }
    }

    /// Returns whether the kind is a route, with parents and backends.
    pub const fn is_route(self) -> bool {
        matches!(self.role(), KindRole::Route)
    }

    /// Returns whether the kind routes connections rather than requests.
    pub const fn routes_connections(self) -> bool {
        matches!(self, Kind::TlsRoute | Kind::TcpRoute)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
