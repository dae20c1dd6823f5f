//! The values of the traffic that authorization rules depend on.

use std::sync::Arc;

use http::header::HOST;
use http::request::Parts;
use proxy_rules::jwt::Claims;
use proxy_rules::policy::{
    ClientAttributes, PeerIdentity, RequestAttributes, decide_hosts, rule_matches,
};
use proxy_rules::snapshot::Rule;

use crate::nearest::Actual;
use crate::unknowns::Unknowns;
use controller_model::Mesh;

const HIDDEN_CLIENT: &str = "the client is in a namespace that you may not view";

/// The traffic, as the proxy that authorizes it sees it.
pub(crate) struct Traffic<'a> {
    pub(crate) mesh: &'a Mesh,
    pub(crate) client: ClientAttributes<'a>,
    /// Whether the caller may not view the client's namespace.
    pub(crate) is_client_hidden: bool,
    pub(crate) port: u16,
    /// `None` for an opaque connection.
    pub(crate) head: Option<&'a Parts>,
    pub(crate) opaque_host: Option<&'a str>,
    pub(crate) unknowns: &'a Unknowns,
}

impl Traffic<'_> {
    /// Returns whether a rule matches, or may match, apart from the client's trust domain.
    pub(super) fn may_match(&self, rule: &Rule) -> bool {
        let peer = self.client.peer.map(|peer| PeerIdentity {
            is_foreign: false,
            ..peer.clone()
        });
        let client = ClientAttributes {
            peer: peer.as_ref(),
            ..self.client
        };
        let request = self
            .head
            .map(|it| RequestAttributes::new(it, it.extensions.get::<Claims>()));
        let relaxed = self.unknowns.relax_rule(rule, self.head);
        let mut rule = relaxed.unwrap_or_else(|| rule.clone());
        if let Some(host) = self.opaque_host {
            decide_hosts(&mut rule, host);
        }
        rule_matches(&rule, client, request.as_ref())
    }

    pub(super) fn host(&self) -> Actual {
        match self.opaque_host {
            Some(host) => Actual::new("the host is", host),
            None => self.request(|head| Actual::header(head, HOST.as_str())),
        }
    }

    pub(super) fn identity(&self) -> Actual {
        self.peer_value("the client is", |peer| &peer.id)
    }

    pub(super) fn peer_value(
        &self,
        introduction: &str,
        value: impl Fn(&PeerIdentity) -> &Arc<str>,
    ) -> Actual {
        match self.client.peer {
            None => Actual::without_value("the client does not use mTLS, so it has no identity"),
            Some(_) if self.is_client_hidden => Actual::without_value(HIDDEN_CLIENT),
            Some(peer) => Actual::new(introduction, value(peer)),
        }
    }

    pub(super) fn address(&self) -> Actual {
        if self.is_client_hidden {
            Actual::without_value(HIDDEN_CLIENT)
        } else if self.unknowns.address {
            Actual::without_value("the client's address is unknown")
        } else {
            Actual::new("the client's address is", self.client.address)
        }
    }

    /// Describes the port of the workload or the listener, which may differ from the Service's.
    pub(super) fn arrival(&self) -> Actual {
        Actual::new("the traffic arrives at port", self.port)
    }

    pub(super) fn request(&self, value: impl FnOnce(&Parts) -> Actual) -> Actual {
        let opaque = || Actual::without_value("the traffic is an opaque connection, not HTTP");
        self.head.map_or_else(opaque, value)
    }

    pub(super) fn claim(&self, name: &str) -> Actual {
        self.request(|head| match head.extensions.get::<Claims>() {
            Some(claims) => Actual::claim(name, claims.get(name)),
            None => Actual::without_value("no JWTPolicy has verified a token of the request"),
        })
    }
}
