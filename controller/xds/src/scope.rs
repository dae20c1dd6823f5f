//! Client scopes, which determine the view of the mesh that a client receives.

use std::borrow::Cow;

use xds_api::workload_digest::WorkloadDigest;

use super::translate::{gateway_identity, identity};
pub(crate) use controller_capabilities::Dialect;
use controller_model::{Instance, Mesh, Name, Rollout};

/// A view of the mesh. Clients in the same scope share resources and their encoded bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Scope {
    pub(crate) dialect: Dialect,
    /// Whether the current rollout includes the client.
    pub(crate) in_rollout: bool,
    /// The client's feature level, if it is lower than the mesh's.
    pub(crate) older_level: Option<u32>,
}

impl Scope {
    /// Returns the scope of up-to-date clients outside any rollout.
    pub(crate) fn stable(dialect: Dialect) -> Self {
        Self {
            dialect,
            in_rollout: false,
            older_level: None,
        }
    }

    /// Returns the mesh that this scope's clients see.
    pub(crate) fn mesh(self, mesh: &Mesh) -> &Mesh {
        match mesh.rollout() {
            Some(rollout) if self.in_rollout => rollout.mesh(),
            _ => mesh,
        }
    }

    /// Like `mesh`, but downgraded to the clients' feature level.
    pub(crate) fn mesh_at_level(self, mesh: &Mesh) -> Cow<'_, Mesh> {
        let mesh = self.mesh(mesh);
        match self.older_level {
            Some(level) => Cow::Owned(mesh.at_level(level)),
            None => Cow::Borrowed(mesh),
        }
    }
}

/// The client properties that select a variant of a shared resource.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientContext<'a> {
    /// The namespace whose consumer routes apply.
    pub(crate) namespace: &'a str,
    /// The client's locality, or empty if unknown.
    pub(crate) locality: &'a str,
}

/// An xDS client's authenticated identity and capabilities.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientIdentity {
    /// The xDS dialect that the client speaks.
    pub(crate) dialect: Dialect,
    /// The highest feature level that the client supports. `None` means the mesh's level.
    pub(crate) max_level: Option<u32>,
    /// Whether the client accepts listeners with an access log. Envoy before 1.40 rejects the whole
    /// listener, so it gets `envoy::legacy_resource`. It gets no tracer either.
    pub(crate) supports_access_log: bool,
    /// The workload that the client claims to be, checked against its certificate.
    pub(crate) workload: Name,
    /// The authenticated SPIFFE ID.
    pub(crate) identity: String,
    /// SHA-256 of the client certificate.
    pub(crate) certificate: [u8; 32],
    /// What tells the client's instance from others with the same name and identity.
    pub(crate) instance: InstanceClaim,
}

/// The instance that a client belongs to. A name outlives its pods and processes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum InstanceClaim {
    /// Any instance: the client is a gateway, or an Envoy or a gRPC app on a host.
    #[default]
    Any,
    /// The pod with this UID, from the client's certificate.
    Pod(String),
    /// A host that has registered these labels and named ports.
    Host(WorkloadDigest),
}

impl InstanceClaim {
    fn matches(&self, instance: &Instance) -> bool {
        match self {
            Self::Any => true,
            Self::Pod(uid) => instance.source.as_ref().is_some_and(|it| it.uid == *uid),
            Self::Host(digest) => instance.has_digest(digest),
        }
    }
}

impl ClientIdentity {
    /// Returns the client's scope.
    pub(crate) fn scope(&self, mesh: &Mesh) -> Scope {
        let includes_client = |rollout: &Rollout| rollout.includes(&self.workload);
        Scope {
            dialect: self.dialect,
            in_rollout: mesh.rollout().is_some_and(includes_client),
            older_level: self.older_level(mesh),
        }
    }

    /// Returns whether the client's workload exists, and has the client's identity.
    pub(crate) fn has_workload_identity(&self, mesh: &Mesh) -> bool {
        identity(mesh, &self.workload).as_ref() == Some(&self.identity)
    }

    /// Returns whether the client may have the resources of a workload.
    ///
    /// Labels and ports select the policies in them, so they need the client's own instance. With
    /// only a `Workload`, or with the instance of a predecessor or a successor, policies would be
    /// missing. A native proxy keeps its last ones instead, and other clients close their ports.
    pub(crate) fn owns(&self, mesh: &Mesh, workload: &Name) -> bool {
        if *workload != self.workload || !self.has_workload_identity(mesh) {
            return false;
        }
        match mesh.instance(workload) {
            Some(instance) => self.instance.matches(instance),
            // Only its explicit upstreams remain, which the application needs while it drains.
            None => self.dialect == Dialect::Envoy,
        }
    }

    /// Returns whether the client is a proxy of a Gateway, and so may have its resources and keys.
    pub(crate) fn serves_gateway(&self, mesh: &Mesh, gateway: &Name) -> bool {
        self.dialect == Dialect::Native && self.identity == gateway_identity(mesh, gateway)
    }

    /// Returns the client's feature level, if it is lower than the mesh's.
    pub(crate) fn older_level(&self, mesh: &Mesh) -> Option<u32> {
        self.max_level.filter(|level| *level < mesh.level())
    }
}
