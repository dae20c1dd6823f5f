//! The permission that each RPC requires, as a certificate role and as a Kubernetes RBAC rule.
//! `docs/reference/permissions.md` documents the same table.

use controller_core::security::peer_ca::Role;
use controller_model::Kind;

#[derive(Debug, Clone, Copy)]
pub(super) struct Permission {
    /// The minimum certificate role.
    pub(super) role: Role,
    /// The Kubernetes verb.
    pub(super) verb: &'static str,
    /// The Kubernetes resource, in the group `maille.dev`.
    pub(super) resource: &'static str,
}

const fn permission(role: Role, verb: &'static str, resource: &'static str) -> Permission {
    Permission {
        role,
        verb,
        resource,
    }
}

pub(super) const VIEW_CONTROLLERS: Permission = permission(Role::Viewer, "get", "controllers");
pub(super) const ADD_CONTROLLER: Permission = permission(Role::Admin, "create", "controllers");
pub(super) const TRANSFER_LEADERSHIP: Permission = permission(Role::Admin, "update", "controllers");
pub(super) const FINALIZE_UPGRADE: Permission = permission(Role::Admin, "update", "controllers");
pub(super) const REMOVE_CONTROLLER: Permission = permission(Role::Admin, "delete", "controllers");
pub(super) const SAVE_SNAPSHOT: Permission = permission(Role::Admin, "create", "snapshots");

pub(super) const VIEW_TOKENS: Permission = permission(Role::Viewer, "get", "tokens");
pub(super) const CREATE_TOKEN: Permission = permission(Role::Editor, "create", "tokens");
pub(super) const REVOKE_TOKEN: Permission = permission(Role::Admin, "delete", "tokens");

pub(super) const MAINTAIN: Permission = permission(Role::Editor, "update", "workloads");
pub(super) const VIEW_AUTHORITY: Permission = permission(Role::Viewer, "get", "authorities");
pub(super) const ROTATE: Permission = permission(Role::Admin, "update", "authorities");
pub(super) const VIEW_CERTIFICATES: Permission = permission(Role::Viewer, "get", "certificates");
pub(super) const VIEW_REVOCATIONS: Permission = permission(Role::Viewer, "get", "revocations");
pub(super) const REVOKE: Permission = permission(Role::Admin, "create", "revocations");
pub(super) const UNREVOKE: Permission = permission(Role::Admin, "delete", "revocations");

/// The permission to give a `Workload` a loopback, link-local or similar address.
pub(super) const PUBLISH_HOST_LOCAL: Permission = permission(Role::Admin, "update", "meshsettings");
pub(super) const PEER: Permission = permission(Role::Admin, "create", "peerings");
pub(super) const VIEW_PROXIES: Permission = permission(Role::Viewer, "get", "proxies");
pub(super) const VIEW_LOADS: Permission = permission(Role::Viewer, "get", "loads");
pub(super) const TAP: Permission = permission(Role::Editor, "create", "taps");

/// The permission to view objects of a kind.
pub(super) fn view(kind: Kind) -> Permission {
    permission(Role::Viewer, "get", kind.plural())
}

/// The permissions to write objects of a kind, whether or not they exist.
pub(super) fn put(kind: Kind) -> [Permission; 2] {
    ["create", "update"].map(|verb| permission(Role::Editor, verb, kind.plural()))
}

/// The permission to delete objects of a kind.
pub(super) fn delete(kind: Kind) -> Permission {
    permission(Role::Editor, "delete", kind.plural())
}
