//! The HTTP routes of a Gateway, grouped into virtual hosts and spread over shards by hostname.

use super::{GatewayPolicy, HttpPolicy, RuleScope};
use crate::snapshot::{AuthCheck, RateLimitPolicy, Routes};
use serde::{Serialize, Serializer};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// A listener's ID and its routes for one hostname.
type Attachment = (Arc<str>, Arc<VirtualHost>);

/// The routes of one hostname on one or more listeners.
#[derive(Debug, Serialize)]
pub struct VirtualHost {
    /// The hostname of the routes, or `*`.
    #[serde(skip)]
    pub hostname: Arc<str>,
    /// The first match wins.
    pub routes: Arc<Routes>,
    /// The policy of each route by index, and then of each detached rule. Empty if none has one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub policies: Vec<Option<Arc<GatewayPolicy>>>,
    /// The scope of each policy, likewise.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scopes: Vec<Option<Arc<RuleScope>>>,
    /// The HTTP settings of each route, by index. Empty if no route has any.
    #[serde(rename = "httpPolicies", skip_serializing_if = "Vec::is_empty")]
    pub http_policies: Vec<Option<Arc<HttpPolicy>>>,
}

impl VirtualHost {
    /// Returns the policy of the route at `index`.
    #[cfg(test)]
    pub(crate) fn policy(&self, index: usize) -> Option<&Arc<GatewayPolicy>> {
        self.policies.get(index)?.as_ref()
    }
}

/// The virtual hosts of one RDS resource.
#[derive(Debug, Default)]
pub struct Shard {
    /// By the routes' hostname. A hostname is on few listeners, so those are searched linearly.
    hosts: HashMap<Box<str>, Vec<Attachment>>,
    /// The clusters that the routes use, sorted and each once.
    pub clusters: Vec<Arc<str>>,
    /// The IDs of the listeners that have routes here, each once.
    pub listeners: Vec<Arc<str>>,
    /// The rate limit policies of the routes, each once.
    pub rate_limits: Vec<Arc<RateLimitPolicy>>,
    /// The external and basic authentication of the routes.
    pub auth_checks: Vec<Arc<AuthCheck>>,
}

impl Shard {
    /// Adds a listener's routes for a hostname. Returns false if it already has some.
    pub(crate) fn insert(
        &mut self,
        listener: Arc<str>,
        hostname: &str,
        host: Arc<VirtualHost>,
    ) -> bool {
        if self.virtual_host(&listener, hostname).is_some() {
            return false;
        }
        let attachments = self.hosts.entry(hostname.into()).or_default();
        attachments.reserve_exact(1);
        attachments.push((listener, host));
        true
    }

    /// Returns a listener's routes for exactly this hostname, such as `*.example.com`.
    pub(crate) fn virtual_host(&self, listener: &str, hostname: &str) -> Option<&Arc<VirtualHost>> {
        let mut attachments = self.hosts.get(hostname)?.iter();
        let found = attachments.find(|(id, _)| **id == *listener);
        found.map(|(_, host)| host)
    }

    /// Returns whether a route has a policy.
    pub fn has_policies(&self) -> bool {
        self.virtual_hosts()
            .any(|(.., host)| !host.policies.is_empty())
    }

    /// Returns each virtual host with its listener's ID and its hostname.
    pub(crate) fn virtual_hosts(&self) -> impl Iterator<Item = (&str, &str, &Arc<VirtualHost>)> {
        self.hosts.iter().flat_map(|(hostname, attachments)| {
            let attachments = attachments.iter();
            attachments.map(move |(id, host)| (&**id, &**hostname, host))
        })
    }
}

impl Serialize for Shard {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let hosts = self.virtual_hosts();
        let hosts = hosts.map(|(id, hostname, host)| (format!("{id}/{hostname}"), host));
        hosts.collect::<BTreeMap<_, _>>().serialize(out)
    }
}
