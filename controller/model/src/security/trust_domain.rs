//! The names of the mesh's trust domain.
//!
//! A mesh can change its trust domain. Earlier names stay valid for ever, so that no policy, token
//! or configuration file has to change with it. The state stores identities under the original
//! name. Certificates and the output for users have the current one.

use std::borrow::Cow;

use crate::{ApplyResult, Mesh, Rejection, RejectionCode, State};

/// Every identity in a policy is sent to the proxies under each name.
const MAX_ADDED_NAMES: usize = 4;
const SCHEME: &str = "spiffe://";

/// The names that the trust domain has gained since the mesh was created.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct AddedDomains {
    #[prost(string, repeated, tag = "1")]
    names: Vec<String>,
    /// The mesh index at which the last name was added.
    #[prost(uint64, tag = "2")]
    added_at: u64,
    /// The name in new certificates, or empty for the original one.
    #[prost(string, tag = "3")]
    current: String,
}

/// One of the two steps that change the trust domain.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SetTrustDomain {
    #[prost(string, tag = "1")]
    pub name: String,
    /// Whether new certificates get the name. Otherwise the proxies only start to accept it.
    #[prost(bool, tag = "2")]
    pub is_current: bool,
}

impl Mesh {
    /// Returns the trust domain of new certificates, under which other meshes know this one. It is
    /// empty until the cluster is initialized.
    pub fn trust_domain(&self) -> &str {
        let current = self.added_domains.as_ref().map(|it| it.current.as_str());
        let current = current.filter(|name| !name.is_empty());
        current.unwrap_or(&self.original_domain)
    }

    /// Returns the trust domain with which the mesh was created. It is that of the administrators,
    /// and of the controllers towards their own proxies.
    pub fn original_domain(&self) -> &str {
        &self.original_domain
    }

    /// Returns the names that the trust domain has besides the original one.
    pub fn added_domains(&self) -> &[String] {
        self.added_domains.as_ref().map_or(&[], |it| &it.names)
    }

    /// Returns the mesh index from which the proxies accept all names.
    pub fn domain_added_at(&self) -> u64 {
        self.added_domains.as_ref().map_or(0, |it| it.added_at)
    }

    /// Returns all names of the trust domain, the original one first.
    pub fn local_domains(&self) -> impl Iterator<Item = &str> + Clone {
        let added = self.added_domains().iter().map(String::as_str);
        std::iter::once(self.original_domain()).chain(added)
    }

    pub fn is_local_domain(&self, name: &str) -> bool {
        self.local_domains().any(|local| local == name)
    }

    /// Returns a SPIFFE ID of this mesh as the state stores it, and any other one unchanged.
    pub fn stored_identity<'a>(&self, identity: &'a str) -> Cow<'a, str> {
        self.in_domain(identity, self.original_domain())
    }

    /// Returns a workload's SPIFFE ID as a new certificate has it, and any other one unchanged.
    pub fn current_identity<'a>(&self, identity: &'a str) -> Cow<'a, str> {
        match split(identity) {
            Some((_, path)) if path.starts_with("ns/") => {
                self.in_domain(identity, self.trust_domain())
            }
            _ => Cow::Borrowed(identity),
        }
    }

    fn in_domain<'a>(&self, identity: &'a str, name: &str) -> Cow<'a, str> {
        match split(identity) {
            Some((domain, path)) if domain != name && self.is_local_domain(domain) => {
                Cow::Owned(format!("{SCHEME}{name}/{path}"))
            }
            _ => Cow::Borrowed(identity),
        }
    }

    /// Returns a SPIFFE ID, or a prefix that ends in `*`, followed by its equivalents under the
    /// other names of the trust domain.
    pub fn equivalent_identities(&self, pattern: &str) -> Vec<String> {
        let path = match split(pattern) {
            Some((domain, path)) => self.is_local_domain(domain).then_some(path),
            // The prefix ends within the name.
            None => {
                let covers = |name: &str| covers_domain(pattern, name);
                self.local_domains().any(covers).then_some("*")
            }
        };
        let others = self
            .local_domains()
            .filter(|name| !covers_domain(pattern, name));
        let others = others.filter_map(|name| Some(format!("{SCHEME}{name}/{}", path?)));
        let others = others.filter(|other| other != pattern);
        std::iter::once(pattern.to_owned()).chain(others).collect()
    }
}

/// Splits `spiffe://<trust domain>/<path>`.
fn split(identity: &str) -> Option<(&str, &str)> {
    identity.strip_prefix(SCHEME)?.split_once('/')
}

/// Returns whether a pattern matches every identity of a trust domain.
fn covers_domain(pattern: &str, name: &str) -> bool {
    let stem = pattern.strip_suffix('*');
    stem.is_some_and(|stem| format!("{SCHEME}{name}/").starts_with(stem))
}

impl State {
    pub(crate) fn set_trust_domain(
        &mut self,
        command: &SetTrustDomain,
    ) -> Result<ApplyResult, Rejection> {
        let (mesh, name) = (&mut self.mesh, &command.name);
        if let Some(peering) = mesh.peerings().keys().next() {
            let message = format!(
                "the Peering `{}` relies on the trust domain `{}`; remove it in both meshes, change the trust domain, and pair them again",
                peering.name,
                mesh.trust_domain()
            );
            return Err(Rejection::new(RejectionCode::Conflict, message));
        }
        let mut added = mesh.added_domains.as_deref().cloned().unwrap_or_default();
        if !mesh.is_local_domain(name) {
            if added.names.len() == MAX_ADDED_NAMES {
                let message = format!(
                    "a mesh can take at most {MAX_ADDED_NAMES} new trust domains; choose one that it already has: {}",
                    added.names.join(", ")
                );
                return Err(Rejection::new(RejectionCode::Exhausted, message));
            }
            added.names.push(name.clone());
            added.added_at = self.log_index;
        }
        if command.is_current {
            added.current.clone_from(name);
        }
        mesh.added_domains = Some(added.into());
        mesh.index = self.log_index;
        Ok(ApplyResult::default())
    }
}

#[cfg(test)]
mod tests;
