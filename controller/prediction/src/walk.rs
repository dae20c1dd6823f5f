//! Follows a request from its client to every place where it can end.
//!
//! `sidecar` and `gateway` select routes, `route` and `backend` apply them, and `server` receives
//! the request. `access` evaluates policies for gateways and servers.

mod trace;
mod support;
mod authorization;
mod access;
mod differences;
mod connection_auth;
mod server;
mod egress_gateway;
mod backend;
mod settings;
mod route;
mod egress;
mod scope;
mod dns;
mod sidecar;
mod gateway;

use std::rc::Rc;
use std::time::SystemTime;

use serde_json::{Map, Value};

use crate::cause::Cause;
use crate::client::{Client, describe_proxy};
use crate::configs::{Configs, View};
use crate::error::PredictionError;
use crate::outage::FirstProxy;
use crate::probe::Probe;
use crate::proxies::Proxies;
use crate::tokens::Verifications;
use controller_model::{Mesh, MeshMode};
use trace::Branch;
pub(crate) use trace::Trace;

/// What a prediction depends on, besides the mesh.
pub struct Context<'a> {
    /// The running proxies.
    pub proxies: &'a Proxies,
    /// Whether the caller may view a namespace. What happens in the others is unknown.
    pub is_visible: &'a dyn Fn(&str) -> bool,
    /// The time, for tokens and faults.
    pub now: SystemTime,
}

impl std::fmt::Debug for Context<'_> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Context")
            .field("now", &self.now)
            .finish_non_exhaustive()
    }
}

/// One prediction in progress.
struct Walk<'a, 'm> {
    configs: &'a mut Configs<'m>,
    context: &'a Context<'a>,
    claims: Option<Map<String, Value>>,
    assumed_valid: Verifications,
    lists_differences: bool,
    assumes_ready: bool,
    /// The host that the client asks for.
    host: String,
    trace: Trace,
}

/// The party that routes a request and sends it to a server: a client, or a gateway.
struct Sender {
    client: Client,
    view: View,
    mesh: Rc<Mesh>,
    backend_tls: BackendTls,
    is_gateway: bool,
}

/// What a sender does for a Service that has a `BackendTLSPolicy`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BackendTls {
    /// A gateway's listener that only relays connections, or a client without a proxy.
    Never,
    /// A sidecar applies it only to the requests for unmeshed endpoints.
    ForUnmeshed,
    Originates,
    Fails,
}

/// Predicts what happens to a probe.
pub(crate) fn run(
    configs: &mut Configs<'_>,
    context: &Context<'_>,
    client: &Client,
    mut probe: Probe,
) -> Result<Trace, PredictionError> {
    let mut walk = Walk {
        configs,
        context,
        claims: probe.claims.take(),
        assumed_valid: probe.assumed_valid.clone(),
        lists_differences: probe.lists_differences,
        assumes_ready: probe.assumes_ready,
        host: probe.host.to_string(),
        trace: Trace::default(),
    };
    let branch = Branch::new(probe.head.clone(), probe.unknowns.clone());
    let sender = walk.sender(client.clone());
    let is_outside = client.peer.is_none() && client.workload.is_none();
    if probe.gateway.is_some() || (is_outside && dns::destination(&sender, &probe).is_outside()) {
        let gateway = walk.find_gateway(&probe)?;
        walk.enter_gateway(branch, client, &gateway, &probe);
    } else {
        walk.introduce(&branch, &sender);
        walk.leave_client(branch, &sender, &probe);
    }
    walk.trace.redact(context.is_visible);
    Ok(walk.trace)
}

impl Walk<'_, '_> {
    fn sender(&mut self, client: Client) -> Sender {
        let workload = client.workload.as_ref();
        let view = workload.map(|it| self.configs.view(self.context.proxies, it));
        let view = view.unwrap_or_default();
        Sender {
            mesh: self.configs.mesh(view),
            backend_tls: match client.proxy {
                MeshMode::None => BackendTls::Never,
                _ => BackendTls::ForUnmeshed,
            },
            client,
            view,
            is_gateway: false,
        }
    }

    fn introduce(&mut self, branch: &Branch, sender: &Sender) {
        let client = &sender.client;
        let name = client.workload.as_ref().map(ToString::to_string);
        let identity = client.peer.as_ref().map(|it| it.id.to_string());
        let proxy = describe_proxy(client.proxy).to_owned();
        let parts = Vec::from_iter([name, identity, Some(proxy)].into_iter().flatten());
        self.trace
            .step(branch, "client", &Cause::default(), parts.join(", "));
        if let Some(workload) = client
            .workload
            .as_ref()
            .filter(|_| client.proxy != MeshMode::None)
        {
            self.note_state(workload, sender.view);
            // An idle gRPC application has no xDS stream.
            if client.proxy != MeshMode::Grpc {
                self.trace.first_proxy = Some(FirstProxy::sidecar(workload));
            }
        }
    }

    fn is_hidden(&self, namespace: &str) -> bool {
        !(self.context.is_visible)(namespace)
    }
}
