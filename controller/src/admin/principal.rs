//! Who calls: an administrator by certificate, a person whom Kubernetes knows, or root at the local socket. Recorded with every write.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::sync::watch;
use tonic::{Request, Status};
use xds_api::spiffe::SpiffeId;

use super::permissions::Right;
use crate::identity::now;
use crate::model::{Applied, Command, Kind, ObjectKey, Proposal, State};
use crate::peer_ca::{Grant, Person, Question, Role, Rules};
use crate::pki::{self, Facts};
use crate::tls::Caller;

/// The longest name of a namespace (RFC 1123).
const NAMESPACE: usize = 63;

/// Finds out who calls. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Callers {
    trust_domain: Arc<str>,
    state: watch::Receiver<Arc<State>>,
    rules: Option<Arc<dyn Rules>>,
}

impl Callers {
    /// Administrators of `trust_domain`, and people by Kubernetes' `rules` where there are any. `state` knows which namespaces there are.
    pub fn new(
        trust_domain: &str,
        state: watch::Receiver<Arc<State>>,
        rules: Option<Arc<dyn Rules>>,
    ) -> Self {
        Self {
            trust_domain: Arc::from(trust_domain),
            state,
            rules,
        }
    }

    /// Who sent the request. `tls::Caller` must stand in its extensions.
    ///
    /// # Errors
    /// The caller is nobody: it has no certificate, or one for something else, or without a role.
    pub(super) fn author<T>(&self, request: &Request<T>) -> Result<Author, Status> {
        self.who(request.extensions().get())
    }

    /// The same, for whoever goes on calling on an open stream.
    pub(super) fn who(&self, caller: Option<&Caller>) -> Result<Author, Status> {
        let caller = caller
            .ok_or_else(|| Status::internal("cannot determine the caller of this connection"))?;
        if let Some(user) = caller.local_user {
            return Ok(Author {
                name: format!("local user {user}"),
                power: Power::Granted(Grant::everything()),
            });
        }
        let ends = caller.leaf.as_deref().map(|leaf| leaf.term.not_after);
        if ends.is_some_and(|end| end < now()) {
            let text =
                "the client certificate of this connection has expired; reconnect with a valid one";
            return Err(Status::unauthenticated(text));
        }
        if let Some(person) = caller.leaf.as_deref().and_then(Person::of) {
            return self.person(person);
        }
        let trust_domain = &*self.trust_domain;
        let refuse = |who: &str| {
            Status::permission_denied(format!(
                "{who} is not an administrator of {trust_domain}; use the directory that `maille-controller init` or `maille-controller admin-certificate` wrote"
            ))
        };
        let (Some(leaf), Some(id)) = (&caller.leaf, caller.spiffe_id()) else {
            return Err(refuse("the holder of this certificate"));
        };
        let parsed: Option<SpiffeId> = id.parse().ok();
        let own = |id: &SpiffeId| id.admin_name().is_some() && id.trust_domain() == trust_domain;
        let Some(id) = parsed.filter(own) else {
            return Err(refuse(id));
        };
        self.admit(leaf, &id)?;
        let grant = Grant::of(leaf).ok_or_else(|| {
            Status::permission_denied(format!(
                "the certificate of {id} has no role; issue a new one with `maille-controller admin-certificate`"
            ))
        })?;
        Ok(Author {
            name: id.to_string(),
            power: Power::Granted(grant),
        })
    }

    /// Lets no administrator call whose certificate was revoked. By this controller's own state: it must answer without a quorum, too.
    fn admit(&self, leaf: &Facts, id: &SpiffeId) -> Result<(), Status> {
        let made_at = leaf.term.not_before + pki::BACKDATE;
        let state = self.state.borrow();
        let revoked = state.mesh().administrator_revocation(id.as_str(), made_at);
        revoked.map_or(Ok(()), |revocation| {
            Err(Status::permission_denied(format!(
                "this certificate of {id} was revoked: {}. Newly issued certificates are accepted: \
                 run `maille-controller admin-certificate` on a host that has the secrets",
                revocation.reason
            )))
        })
    }

    fn person(&self, person: Person) -> Result<Author, Status> {
        let name = format!("Kubernetes user {}", person.name);
        let Some(rules) = &self.rules else {
            let why = format!(
                "{name} cannot be authorized: this controller is not connected to Kubernetes"
            );
            return Err(Status::permission_denied(why));
        };
        let ruled = Ruled {
            person: Arc::new(person),
            rules: Arc::clone(rules),
            state: self.state.clone(),
        };
        Ok(Author {
            name,
            power: Power::Ruled(ruled),
        })
    }
}

/// Who wrote something: a SPIFFE id, `Kubernetes user <name>` or `local user <uid>`; and what that one may.
#[derive(Debug, Clone)]
pub struct Author {
    name: String,
    power: Power,
}

#[derive(Debug, Clone)]
enum Power {
    /// It was said once and for all.
    Granted(Grant),
    /// Kubernetes' rules are asked.
    Ruled(Ruled),
}

#[derive(Debug, Clone)]
struct Ruled {
    person: Arc<Person>,
    rules: Arc<dyn Rules>,
    state: watch::Receiver<Arc<State>>,
}

impl Author {
    /// Demands a role of whoever has one by certificate.
    pub(super) fn must_be(&self, role: Role) -> Result<(), Status> {
        match &self.power {
            Power::Granted(grant) if grant.role < role => Err(Status::permission_denied(format!(
                "{} has the role {}; this operation requires {role}",
                self.name, grant.role
            ))),
            _ => Ok(()),
        }
    }

    /// Demands a right that is of no namespace.
    pub(super) async fn must(&self, right: Right) -> Result<(), Status> {
        match &self.power {
            Power::Granted(_) => self.must_be(right.role),
            Power::Ruled(ruled) => ruled.must(&self.name, right, "").await,
        }
    }

    /// Demands a right in a namespace, or in all of them where it is empty.
    pub(super) async fn must_in(&self, namespace: &str, right: Right) -> Result<(), Status> {
        match &self.power {
            Power::Granted(grant) => {
                self.must_be(right.role)?;
                self.must_reach(grant, namespace)
            }
            Power::Ruled(ruled) => ruled.must(&self.name, right, namespace).await,
        }
    }

    /// Demands a right to an object.
    pub(super) async fn must_with(&self, key: &ObjectKey, right: Right) -> Result<(), Status> {
        match (&self.power, key.kind()) {
            // In Kubernetes they have no namespace.
            (Power::Ruled(_), Kind::MeshSettings) => self.must(right).await,
            _ => self.must_in(&key.name.namespace, right).await,
        }
    }

    /// The same author, who sees what a right lets him see, and nothing else.
    ///
    /// # Errors
    /// That is nothing.
    pub(super) async fn seeing(&self, right: Right) -> Result<Self, Status> {
        let grant = match &self.power {
            Power::Granted(grant) => {
                self.must_be(right.role)?;
                grant.clone()
            }
            Power::Ruled(ruled) => ruled.sight(&self.name, right).await?,
        };
        Ok(Self {
            name: self.name.clone(),
            power: Power::Granted(grant),
        })
    }

    fn must_reach(&self, grant: &Grant, namespace: &str) -> Result<(), Status> {
        if grant.reaches(namespace) {
            return Ok(());
        }
        let where_else = match namespace {
            "" => "all namespaces".to_owned(),
            name => format!("namespace {name}"),
        };
        Err(Status::permission_denied(format!(
            "{} has access to {}, not to {where_else}",
            self.name,
            grant.namespaces.join(", ")
        )))
    }

    /// Whether something of a namespace may be shown. Whom Kubernetes' rules hold sees nothing before `seeing`.
    pub(super) fn sees(&self, namespace: &str) -> bool {
        matches!(&self.power, Power::Granted(grant) if grant.reaches(namespace))
    }

    /// Whether a client may be shown, by its node: `<namespace>/<workload>`.
    pub(super) fn sees_node(&self, node: &str) -> bool {
        self.sees(node.split_once('/').map_or("", |(namespace, _)| namespace))
    }

    /// A command of this author's. With the caller's own name and number it is applied once, however often he sends it.
    pub(super) fn proposal(&self, (client, sequence): (String, u64), command: Command) -> Proposal {
        Proposal {
            author: self.name.clone(),
            client: self.writer(&client),
            sequence,
            time_millis: 0,
            command,
        }
    }

    /// What was answered to such a command, where it was applied before.
    pub(super) fn answered<'a>(
        &self,
        state: &'a State,
        client: &str,
        sequence: u64,
    ) -> Option<&'a Applied> {
        state.answered(&self.writer(client), sequence)
    }

    /// The name under which all controllers remember the last write of a program of this author's. Nobody else can take it, who would have that program refused,
    /// and it is short, whatever the program calls itself.
    fn writer(&self, client: &str) -> String {
        match client {
            "" => String::new(),
            client => hex::encode(pki::fingerprint(format!("{self} {client}").as_bytes())),
        }
    }

    /// Whoever a test says, with every right.
    #[cfg(test)]
    pub(super) fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            power: Power::Granted(Grant::everything()),
        }
    }

    /// Whoever may write in one namespace alone.
    #[cfg(test)]
    pub(super) fn of_namespace(namespace: &str) -> Self {
        let grant = Grant {
            role: Role::Editor,
            namespaces: vec![namespace.to_owned()],
        };
        Self {
            name: format!("editor of {namespace}"),
            power: Power::Granted(grant),
        }
    }

    /// As it is recorded.
    pub fn as_str(&self) -> &str {
        &self.name
    }
}

impl Ruled {
    async fn may(&self, right: Right, namespace: &str) -> Result<bool, Status> {
        // The answer is kept, and with it the name.
        if namespace.len() > NAMESPACE {
            return Err(Status::invalid_argument(format!(
                "a namespace name must have at most {NAMESPACE} characters"
            )));
        }
        let question = Question {
            verb: right.verb,
            resource: right.resource,
            namespace: namespace.to_owned(),
        };
        let answer = self.rules.permit(&self.person, question).await;
        answer.map_err(|why| {
            Status::unavailable(format!(
                "cannot check the permissions of {} with the Kubernetes API server: {why}; the certificate in the Secret maille-admin works without the API server",
                self.person.name
            ))
        })
    }

    async fn must(&self, name: &str, right: Right, namespace: &str) -> Result<(), Status> {
        if self.may(right, namespace).await? {
            return Ok(());
        }
        let (place, flag) = match namespace {
            "" => ("in all namespaces".to_owned(), "-A".to_owned()),
            one => (format!("in the namespace {one}"), format!("-n {one}")),
        };
        let (verb, resource) = (right.verb, right.resource);
        Err(Status::permission_denied(format!(
            "{name} may not {verb} {resource}.maille.dev {place}; ask a cluster administrator for \
             this permission, and check it with `kubectl auth can-i {verb} {resource}.maille.dev \
             {flag}`"
        )))
    }

    /// Where the right holds, as if a certificate said so.
    async fn sight(&self, name: &str, right: Right) -> Result<Grant, Status> {
        let grant = |namespaces| Grant {
            role: right.role,
            namespaces,
        };
        if self.may(right, "").await? {
            return Ok(grant(Vec::new()));
        }
        let all = namespaces(&self.state.borrow().clone());
        let asked: Vec<_> = all.iter().map(|one| self.may(right, one)).collect();
        let answers = join_all(asked).await;
        let mut seen = Vec::new();
        for (namespace, may) in all.iter().zip(answers) {
            if may? {
                seen.push(namespace.clone());
            }
        }
        // A grant without namespaces is for all of them: only who has that right gets past this.
        if seen.is_empty() {
            self.must(name, right, "").await?;
        }
        Ok(grant(seen))
    }
}

/// Where there is anything that could be shown.
fn namespaces(state: &State) -> BTreeSet<String> {
    let mesh = state.mesh();
    let (instances, services) = (mesh.instances().keys(), mesh.services().keys());
    let names = instances.chain(services).chain(mesh.workloads().keys());
    names.map(|name| name.namespace.clone()).collect()
}

impl fmt::Display for Author {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.name)
    }
}
