//! What each call takes: a role in a certificate, or a right by Kubernetes' rules. `docs/guides/admin-access.md` has the same table for people.

use crate::manifest::kind;
use crate::model::Kind;
use crate::peer_ca::Role;

/// One thing that somebody may do.
#[derive(Debug, Clone, Copy)]
pub(super) struct Right {
    /// A certificate's, at least.
    pub(super) role: Role,
    /// Kubernetes' verb …
    pub(super) verb: &'static str,
    /// … and resource, in the group `maille.dev`.
    pub(super) resource: &'static str,
}

const fn right(role: Role, verb: &'static str, resource: &'static str) -> Right {
    Right {
        role,
        verb,
        resource,
    }
}

pub(super) const SEE_CONTROLLERS: Right = right(Role::Viewer, "get", "controllers");
pub(super) const ADD_CONTROLLER: Right = right(Role::Admin, "create", "controllers");
pub(super) const HAND_OVER: Right = right(Role::Admin, "update", "controllers");
pub(super) const REMOVE_CONTROLLER: Right = right(Role::Admin, "delete", "controllers");
pub(super) const SAVE_SNAPSHOT: Right = right(Role::Admin, "create", "snapshots");

pub(super) const SEE_TOKENS: Right = right(Role::Viewer, "get", "tokens");
pub(super) const MAKE_TOKEN: Right = right(Role::Editor, "create", "tokens");
pub(super) const REVOKE_TOKEN: Right = right(Role::Admin, "delete", "tokens");

pub(super) const SEE_AUTHORITY: Right = right(Role::Viewer, "get", "authorities");
pub(super) const ROTATE: Right = right(Role::Admin, "update", "authorities");
pub(super) const SEE_CERTIFICATES: Right = right(Role::Viewer, "get", "certificates");
pub(super) const SEE_REVOCATIONS: Right = right(Role::Viewer, "get", "revocations");
pub(super) const REVOKE: Right = right(Role::Admin, "create", "revocations");
pub(super) const UNREVOKE: Right = right(Role::Admin, "delete", "revocations");

pub(super) const SEE_PROXIES: Right = right(Role::Viewer, "get", "proxies");
pub(super) const SEE_LOADS: Right = right(Role::Viewer, "get", "loads");

/// To look at objects of a kind.
pub(super) fn see(kind: Kind) -> Right {
    right(Role::Viewer, "get", plural(kind))
}

/// To put objects of a kind, whether they are there already or not.
pub(super) fn put(kind: Kind) -> [Right; 2] {
    ["create", "update"].map(|verb| right(Role::Editor, verb, plural(kind)))
}

/// To delete objects of a kind.
pub(super) fn delete(kind: Kind) -> Right {
    right(Role::Editor, "delete", plural(kind))
}

/// As Kubernetes has it, or would.
fn plural(kind: Kind) -> &'static str {
    let mut known = kind::aliases(kind).iter();
    let found = known.find(|name| name.ends_with('s'));
    found.expect("people say each kind in the plural")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_named_as_in_kubernetes() {
        let expected = "services httproutes grpcroutes tlsroutes tcproutes workloads authorizationpolicies trafficpolicies meshsettings";
        assert_eq!(Kind::ALL.map(plural).join(" "), expected);
    }
}
