//! Authentication and authorization of admin API callers: administrators by certificate, Kubernetes
//! users, and root on the local socket. Every write records its principal.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::sync::watch;
use tonic::{Request, Status};
use xds_api::maille::v1::TrafficSelector;
use xds_api::spiffe::SpiffeId;

use super::permissions::Permission;
use super::permissions::VIEW_LOADS;
use controller_core::identity::now;
use controller_core::security::peer_ca::{AccessRequest, AdminGrant, K8sRbac, K8sUser, Role};
use controller_core::security::pki;
use controller_core::security::pki::CertificateInfo;
use controller_core::security::tls::Caller;
use controller_core::traffic::Visibility;
use controller_model::{ApplyResult, Command, ObjectKey, Proposal, State};

/// The longest namespace name (RFC 1123).
const MAX_NAMESPACE_LEN: usize = 63;

/// The authenticator of admin API callers. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Authenticator {
    trust_domain: Arc<str>,
    state: watch::Receiver<Arc<State>>,
    reviewer: Option<Arc<dyn K8sRbac>>,
}

impl Authenticator {
    /// Accepts administrators of `trust_domain`, and Kubernetes users if `reviewer` is set. `state`
    /// provides the namespaces.
    pub(crate) fn new(
        trust_domain: &str,
        state: watch::Receiver<Arc<State>>,
        reviewer: Option<Arc<dyn K8sRbac>>,
    ) -> Self {
        Self {
            trust_domain: Arc::from(trust_domain),
            state,
            reviewer,
        }
    }

    /// Authenticates a request, whose extensions must contain a `tls::Caller`.
    ///
    /// # Errors
    /// The caller has no certificate, one that is not an administrator's, or one without a role.
    pub(super) fn authenticate<T>(&self, request: &Request<T>) -> Result<Principal, Status> {
        self.authenticate_caller(request.extensions().get())
    }

    /// Authenticates a request with the local state of the leader of `term`.
    pub(super) fn authenticate_in_term<T>(
        &self,
        request: &Request<T>,
        term: u64,
    ) -> Result<Principal, Status> {
        let provisional = ProvisionalAuthentication {
            term,
            authenticator: self.clone(),
            caller: request.extensions().get().cloned(),
        };
        Ok(Principal {
            provisional: Some(Box::new(provisional)),
            ..self.authenticate(request)?
        })
    }

    /// Authenticates a connection's caller, for example again on an open stream.
    pub(super) fn authenticate_caller(&self, caller: Option<&Caller>) -> Result<Principal, Status> {
        let caller = caller
            .ok_or_else(|| Status::internal("cannot determine the caller of this connection"))?;
        if let Some(user) = caller.local_user {
            return Ok(Principal {
                name: format!("local user {user}"),
                authorizer: Authorizer::Grant(AdminGrant::full_access()),
                provisional: None,
            });
        }
        let expires_at = caller.leaf.as_deref().map(|leaf| leaf.validity.not_after);
        if expires_at.is_some_and(|end| end < now()) {
            let text =
                "the client certificate of this connection has expired; reconnect with a valid one";
            return Err(Status::unauthenticated(text));
        }
        if let Some(user) = caller.leaf.as_deref().and_then(K8sUser::from_certificate) {
            return self.kubernetes_principal(user);
        }
        let trust_domain = &*self.trust_domain;
        let deny = |subject: &str| {
            Status::permission_denied(format!(
                "{subject} is not an administrator of {trust_domain}; use the directory that `maille-controller init` or `maille-controller admin-certificate` wrote"
            ))
        };
        let (Some(leaf), Some(id)) = (&caller.leaf, caller.spiffe_id()) else {
            return Err(deny("the holder of this certificate"));
        };
        let parsed: Option<SpiffeId> = id.parse().ok();
        let is_local_admin =
            |id: &SpiffeId| id.admin_name().is_some() && id.trust_domain() == trust_domain;
        let Some(id) = parsed.filter(is_local_admin) else {
            return Err(deny(id));
        };
        self.check_not_revoked(leaf, &id)?;
        let grant = AdminGrant::from_certificate(leaf).ok_or_else(|| {
            Status::permission_denied(format!(
                "the certificate of {id} has no role; issue a new one with `maille-controller admin-certificate`"
            ))
        })?;
        Ok(Principal {
            name: id.to_string(),
            authorizer: Authorizer::Grant(grant),
            provisional: None,
        })
    }

    /// Rejects a revoked administrator certificate. Uses the local state, to work without a quorum.
    fn check_not_revoked(&self, leaf: &CertificateInfo, id: &SpiffeId) -> Result<(), Status> {
        let issued_at = leaf.validity.not_before + pki::BACKDATE_SECS;
        let state = self.state.borrow();
        let mesh = state.mesh();
        let revoked = mesh.administrator_revocation(id.as_str(), issued_at);
        revoked.map_or(Ok(()), |revocation| {
            Err(Status::permission_denied(format!(
                "this certificate of {id} was revoked: {}. Newly issued certificates are accepted: \
                 run `maille-controller admin-certificate` on a host that has the secrets",
                revocation.reason
            )))
        })
    }

    fn kubernetes_principal(&self, user: K8sUser) -> Result<Principal, Status> {
        let name = format!("Kubernetes user {}", user.name);
        let Some(reviewer) = &self.reviewer else {
            let reason = format!(
                "{name} cannot be authorized: this controller is not connected to Kubernetes"
            );
            return Err(Status::permission_denied(reason));
        };
        let rbac = RbacAuthorizer {
            user: Arc::new(user),
            reviewer: Arc::clone(reviewer),
            state: self.state.clone(),
        };
        Ok(Principal {
            name,
            authorizer: Authorizer::Rbac(rbac),
            provisional: None,
        })
    }
}

/// An authenticated caller with its permissions. Its name is a SPIFFE ID, `Kubernetes user <name>`
/// or `local user <uid>`.
#[derive(Debug, Clone)]
pub(crate) struct Principal {
    name: String,
    authorizer: Authorizer,
    provisional: Option<Box<ProvisionalAuthentication>>,
}

/// An authentication that no linearizable read preceded. It is valid only for a write that commits
/// in `term`, which proves that no later leader had acknowledged a revocation.
#[derive(Debug, Clone)]
pub(super) struct ProvisionalAuthentication {
    pub(super) term: u64,
    authenticator: Authenticator,
    caller: Option<Caller>,
}

impl ProvisionalAuthentication {
    /// Authenticates the caller again, with the current local state.
    pub(super) fn repeat(&self) -> Result<Principal, Status> {
        self.authenticator.authenticate_caller(self.caller.as_ref())
    }
}

#[derive(Debug, Clone)]
enum Authorizer {
    /// A fixed grant.
    Grant(AdminGrant),
    /// Kubernetes RBAC, queried for each check.
    Rbac(RbacAuthorizer),
}

#[derive(Debug, Clone)]
struct RbacAuthorizer {
    user: Arc<K8sUser>,
    reviewer: Arc<dyn K8sRbac>,
    state: watch::Receiver<Arc<State>>,
}

impl Principal {
    /// Returns the principal's authentication, if it is provisional.
    pub(super) fn provisional(&self) -> Option<&ProvisionalAuthentication> {
        self.provisional.as_deref()
    }

    /// Requires a minimum role if the principal has a fixed grant.
    pub(super) fn require_role(&self, role: Role) -> Result<(), Status> {
        match &self.authorizer {
            Authorizer::Grant(grant) if grant.role < role => {
                Err(Status::permission_denied(format!(
                    "{} has the role {}; this operation requires {role}",
                    self.name, grant.role
                )))
            }
            _ => Ok(()),
        }
    }

    /// Requires a cluster-wide permission.
    pub(super) async fn require(&self, permission: Permission) -> Result<(), Status> {
        match &self.authorizer {
            Authorizer::Grant(_) => self.require_role(permission.role),
            Authorizer::Rbac(rbac) => rbac.require(&self.name, permission, "").await,
        }
    }

    /// Requires a permission in a namespace, or in all namespaces if it is empty.
    pub(super) async fn require_in_namespace(
        &self,
        namespace: &str,
        permission: Permission,
    ) -> Result<(), Status> {
        match &self.authorizer {
            Authorizer::Grant(grant) => {
                self.require_role(permission.role)?;
                self.require_namespace(grant, namespace)
            }
            Authorizer::Rbac(rbac) => rbac.require(&self.name, permission, namespace).await,
        }
    }

    /// Requires a permission on an object.
    pub(super) async fn require_on_object(
        &self,
        key: &ObjectKey,
        permission: Permission,
    ) -> Result<(), Status> {
        let namespace = match (&self.authorizer, key.kind()) {
            (Authorizer::Rbac(_), kind) if kind.is_cluster_scoped() => "",
            _ => key.name.namespace.as_str(),
        };
        self.require_in_namespace(namespace, permission).await
    }

    /// Returns this principal restricted to the namespaces in which it has a permission. Fails if
    /// there are none.
    pub(super) async fn scoped_to(&self, permission: Permission) -> Result<Self, Status> {
        let grant = match &self.authorizer {
            Authorizer::Grant(grant) => {
                self.require_role(permission.role)?;
                grant.clone()
            }
            Authorizer::Rbac(rbac) => rbac.visible_grant(&self.name, permission).await?,
        };
        Ok(Self {
            name: self.name.clone(),
            authorizer: Authorizer::Grant(grant),
            provisional: self.provisional.clone(),
        })
    }

    /// Returns a filter that accepts only `wanted`, or all permitted namespaces if that is empty.
    pub(super) async fn namespace_filter(
        &self,
        wanted: String,
        permission: Permission,
    ) -> Result<Box<dyn Fn(&str) -> bool + Send>, Status> {
        if wanted.is_empty() {
            let viewer = self.scoped_to(permission).await?;
            return Ok(Box::new(move |namespace| viewer.can_view(namespace)));
        }
        self.require_in_namespace(&wanted, permission).await?;
        Ok(Box::new(move |namespace| namespace == wanted))
    }

    /// Returns the namespaces whose traffic the caller may view. Fails if a query selects only
    /// others, which would otherwise look idle.
    pub(super) async fn traffic_visibility(
        &self,
        selectors: &[&Option<TrafficSelector>],
    ) -> Result<Visibility, Status> {
        let visibility = self.scoped_to(VIEW_LOADS).await?.visibility();
        let selected = selectors.iter().copied().flatten();
        let namespaces: Vec<&str> = selected.map(|it| it.namespace.as_str()).collect();
        let is_hidden = |name: &&str| !name.is_empty() && !visibility.includes(name);
        if let Some(first) = namespaces
            .first()
            .filter(|_| namespaces.iter().all(is_hidden))
        {
            self.require_in_namespace(first, VIEW_LOADS).await?;
        }
        Ok(visibility)
    }

    fn require_namespace(&self, grant: &AdminGrant, namespace: &str) -> Result<(), Status> {
        if grant.covers(namespace) {
            return Ok(());
        }
        let target = match namespace {
            "" => "all namespaces".to_owned(),
            name => format!("namespace {name}"),
        };
        Err(Status::permission_denied(format!(
            "{} has access to {}, not to {target}",
            self.name,
            grant.namespaces.join(", ")
        )))
    }

    /// Returns whether a namespace is visible. Always false for a Kubernetes user before
    /// `scoped_to`.
    pub(super) fn can_view(&self, namespace: &str) -> bool {
        matches!(&self.authorizer, Authorizer::Grant(grant) if grant.covers(namespace))
    }

    /// Returns the visible namespaces. For a Kubernetes user, there are none before `scoped_to`.
    pub(super) fn visibility(&self) -> Visibility {
        match &self.authorizer {
            Authorizer::Grant(grant) => Visibility(grant.namespaces.clone()),
            Authorizer::Rbac(_) => Visibility::none(),
        }
    }

    /// Returns whether the client with the node ID `<namespace>/<workload>` is visible.
    pub(super) fn can_view_node(&self, node: &str) -> bool {
        self.can_view(node.split_once('/').map_or("", |(namespace, _)| namespace))
    }

    /// Builds a proposal by this principal. The client name and sequence number make it idempotent.
    pub(super) fn proposal(&self, (client, sequence): (String, u64), command: Command) -> Proposal {
        Proposal {
            author: self.name.clone(),
            client: self.client_id(&client),
            sequence,
            time_millis: 0,
            command,
        }
    }

    /// Returns the response to a proposal that was already applied.
    pub(super) fn cached_response(
        &self,
        state: &State,
        client: &str,
        sequence: u64,
    ) -> Option<ApplyResult> {
        state.cached_result(&self.client_id(client), sequence)
    }

    /// Returns the key under which a client's last write is deduplicated. The hash bounds its
    /// length, and includes the principal so that another caller cannot get the client's writes
    /// rejected.
    fn client_id(&self, client: &str) -> String {
        match client {
            "" => String::new(),
            client => hex::encode(pki::fingerprint(format!("{self} {client}").as_bytes())),
        }
    }

    /// Creates a test principal with all permissions.
    #[cfg(test)]
    pub(super) fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            provisional: None,
            authorizer: Authorizer::Grant(AdminGrant::full_access()),
        }
    }

    /// Creates a test principal that may write in only one namespace.
    #[cfg(test)]
    pub(super) fn editor_of(namespace: &str) -> Self {
        let grant = AdminGrant {
            role: Role::Editor,
            namespaces: vec![namespace.to_owned()],
        };
        Self {
            name: format!("editor of {namespace}"),
            provisional: None,
            authorizer: Authorizer::Grant(grant),
        }
    }

    /// Returns the name that is recorded with writes.
    pub(crate) fn as_str(&self) -> &str {
        &self.name
    }
}

impl RbacAuthorizer {
    async fn is_allowed(&self, permission: Permission, namespace: &str) -> Result<bool, Status> {
        // The result is cached, with the namespace in its key.
        if namespace.len() > MAX_NAMESPACE_LEN {
            return Err(Status::invalid_argument(format!(
                "a namespace name must have at most {MAX_NAMESPACE_LEN} characters"
            )));
        }
        let review = AccessRequest {
            verb: permission.verb,
            resource: permission.resource,
            namespace: namespace.to_owned(),
        };
        let allowed = self.reviewer.is_allowed(&self.user, review).await;
        allowed.map_err(|reason| {
            Status::unavailable(format!(
                "cannot check the permissions of {} with the Kubernetes API server: {reason}; the certificate in the Secret maille-admin works without the API server",
                self.user.name
            ))
        })
    }

    async fn require(
        &self,
        name: &str,
        permission: Permission,
        namespace: &str,
    ) -> Result<(), Status> {
        if self.is_allowed(permission, namespace).await? {
            return Ok(());
        }
        let (scope, flag) = match namespace {
            "" => ("in all namespaces".to_owned(), "-A".to_owned()),
            ns => (format!("in the namespace {ns}"), format!("-n {ns}")),
        };
        let (verb, resource) = (permission.verb, permission.resource);
        Err(Status::permission_denied(format!(
            "{name} may not {verb} {resource}.maille.dev {scope}; ask a cluster administrator for \
             this permission, and check it with `kubectl auth can-i {verb} {resource}.maille.dev \
             {flag}`"
        )))
    }

    /// Returns a grant for the namespaces in which the user has the permission.
    async fn visible_grant(
        &self,
        name: &str,
        permission: Permission,
    ) -> Result<AdminGrant, Status> {
        let grant = |namespaces| AdminGrant {
            role: permission.role,
            namespaces,
        };
        if self.is_allowed(permission, "").await? {
            return Ok(grant(Vec::new()));
        }
        let candidates = namespaces(&self.state.borrow().clone());
        let reviews: Vec<_> = candidates
            .iter()
            .map(|ns| self.is_allowed(permission, ns))
            .collect();
        let results = join_all(reviews).await;
        let mut visible = Vec::new();
        for (namespace, allowed) in candidates.iter().zip(results) {
            if allowed? {
                visible.push(namespace.clone());
            }
        }
        // An empty list grants all namespaces, so it requires the cluster-wide permission.
        if visible.is_empty() {
            self.require(name, permission, "").await?;
        }
        Ok(grant(visible))
    }
}

/// Returns the namespaces that have instances, services or workloads.
fn namespaces(state: &State) -> BTreeSet<String> {
    let mesh = state.mesh();
    let (instances, services) = (mesh.instances().keys(), mesh.services().keys());
    let names = instances.chain(services).chain(mesh.workloads().keys());
    names.map(|name| name.namespace.clone()).collect()
}

impl fmt::Display for Principal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.name)
    }
}
