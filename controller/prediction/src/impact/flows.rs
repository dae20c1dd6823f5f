//! Turns the flows of the statistics back into requests, as far as they are known.

use std::collections::{BTreeSet, HashMap};

use http::header::HOST;
use http::{HeaderValue, Method};
use xds_api::maille::v1::flow::Protocol;
use xds_api::maille::v1::party::Kind as PartyKind;
use xds_api::maille::v1::{self as api, Flow, Party, TrafficRow};
use xds_api::traffic::{ID_PLACEHOLDER, REST_PLACEHOLDER};

use super::clients::{FlowClient, FlowClients};
use crate::cause::{Cause, parse_cluster};
use crate::client::Client;
use crate::probe::{Probe, new_head};
use crate::unknowns::{ANY_ID, ANY_REST, Unknowns};
use controller_model::gateway::ListenerProtocol;
use controller_model::gateway::{ResolvedGateway, resolve};
use controller_model::{Kind, Mesh, MeshChange, MeshMode, Name};
use controller_xds::served_gateway;
use xds_api::match_scope::narrower_hostname;

/// The limit on the pairs of listener and hostname that are tried for a gateway's flow.
const MAX_HOSTS: usize = 16;
/// Stands for the part of a host that a wildcard matches.
const ANY_LABEL: &str = "unlisted";

/// How a flow is evaluated.
pub(super) enum Replay {
    /// The flow is one of these probes.
    Probes(Client, Vec<Probe>),
    /// This Gateway had no route for the flow, so its host is not known.
    Unrouted(Name),
}

/// The clients and Gateways of flows, each looked up once.
pub(super) struct Replays<'a> {
    mesh: &'a Mesh,
    clients: FlowClients<'a>,
    gateways: HashMap<Name, Option<ResolvedGateway>>,
    /// The hostnames of the routes that the change writes. A wildcard's flow may have one of them.
    changed_hosts: BTreeSet<&'a str>,
}

impl<'a> Replays<'a> {
    pub(super) fn new(mesh: &'a Mesh, after: &'a Mesh) -> Self {
        let changed = mesh
            .diff(after)
            .into_iter()
            .filter_map(|change| match change {
                MeshChange::Object(key) => Some(key),
                _ => None,
            });
        let hostnames = changed.flat_map(|it| after.hostnames_of(&it));
        Self {
            changed_hosts: hostnames.map(String::as_str).collect(),
            mesh,
            clients: FlowClients::new(mesh),
            gateways: HashMap::new(),
        }
    }

    /// Returns each flow with its rate, without the attributes that the mesh has chosen.
    pub(super) fn merge(&mut self, rows: &[TrafficRow]) -> Vec<(Flow, f64)> {
        let (mut merged, mut positions) = (Vec::<(Flow, f64)>::new(), HashMap::new());
        for row in rows {
            let Some((flow, stats)) = row.flow.as_ref().zip(row.stats.as_ref()) else {
                continue;
            };
            let is_gateway = self.gateway(flow).is_some();
            let is_outside = flow
                .server
                .as_ref()
                .is_some_and(|it| it.kind() == PartyKind::Host);
            let has_server = !is_gateway && (flow.service.is_empty() || is_outside);
            let without_identity = |party: &Party| Party {
                identity: String::new(),
                ..party.clone()
            };
            let client = flow.client.as_ref().map(|it| self.as_of_today(it));
            let is_meshed = |it: &Party| it.mesh() != api::Mesh::None;
            let has_joined = client.as_ref().is_some_and(is_meshed)
                && !flow.client.as_ref().is_some_and(is_meshed);
            let flow = Flow {
                client,
                server: flow
                    .server
                    .as_ref()
                    .filter(|_| has_server)
                    .map(without_identity),
                port: if flow.service.is_empty() && !is_gateway {
                    flow.port
                } else {
                    0
                },
                protocol: flow.protocol,
                // Plaintext continues only if the client is its reason, and has not changed.
                mtls: flow.mtls
                    || has_joined
                    || flow
                        .server
                        .as_ref()
                        .is_none_or(|it| it.mesh() == api::Mesh::None),
                service: flow.service.clone(),
                route: if is_gateway {
                    flow.route.clone()
                } else {
                    String::new()
                },
                operation: flow.operation.clone(),
                ..Flow::default()
            };
            let position = *positions.entry(flow.clone()).or_insert(merged.len());
            if position == merged.len() {
                merged.push((flow, 0.0));
            }
            let count = stats.requests.saturating_add(stats.connections);
            merged[position].1 += count as f64 * 1000.0 / row.measured_millis.max(1) as f64;
        }
        merged
    }

    /// Returns `None` if the flow's client or its destination is not known.
    pub(super) fn of(&mut self, flow: &Flow) -> Option<Replay> {
        let mut probe = probe(flow)?;
        if let Some(gateway) = self.gateway(flow) {
            let probes = self.gateway_probes(&gateway, flow, &probe);
            return Some(if probes.is_empty() {
                Replay::Unrouted(gateway)
            } else {
                Replay::Probes(Client::outside(""), probes)
            });
        }
        let (service, server) = (
            parse_cluster(&flow.service),
            flow.server.clone().unwrap_or_default(),
        );
        probe.port = service
            .as_ref()
            .map_or(flow.port.try_into().ok()?, |(_, port)| *port);
        match server.kind() {
            PartyKind::Host if !server.name.is_empty() => {
                // Only a proxy that has read the host from TLS reports it for a connection.
                probe.is_tls = probe.head.is_none();
                (probe.host, probe.is_external) = (server.name, true);
            }
            _ if service.is_some() => probe.service = service.map(|(name, _)| name),
            PartyKind::Workload => {
                probe.host = self.client(&server)?.addresses.first()?.to_string()
            }
            PartyKind::Address if !server.address.is_empty() => {
                (probe.host, probe.is_external) = (server.address, true);
            }
            _ => return None,
        }
        let mut client = self.client(flow.client.as_ref()?)?;
        if !flow.mtls {
            (client.peer, client.proxy) = (None, MeshMode::None);
        }
        (probe.port > 0).then(|| Replay::Probes(client, vec![probe]))
    }

    /// Returns whether a flow's client no longer runs.
    pub(super) fn is_client_stopped(&mut self, flow: &Flow) -> bool {
        let client = flow.client.as_ref().and_then(|it| self.clients.get(it));
        matches!(client, Some(FlowClient::Stopped(_)))
    }

    fn client(&mut self, party: &Party) -> Option<Client> {
        self.clients.get(party).map(FlowClient::into_client)
    }

    /// Gives a workload its present identity and proxy, so that the flows of replaced pods merge
    /// with those of their successors.
    fn as_of_today(&mut self, party: &Party) -> Party {
        let mut party = party.clone();
        if party.kind() == PartyKind::Workload
            && let Some(client) = self.client(&party)
        {
            party.identity = client.peer.map(|it| it.id.to_string()).unwrap_or_default();
            party.set_mesh(match client.proxy {
                MeshMode::None => api::Mesh::None,
                MeshMode::Native => api::Mesh::Native,
                MeshMode::Envoy => api::Mesh::Envoy,
                MeshMode::Grpc => api::Mesh::Grpc,
            });
        }
        party
    }

    /// Returns the Gateway whose proxy is a flow's client.
    fn gateway(&mut self, flow: &Flow) -> Option<Name> {
        let party = flow.client.as_ref();
        let party = party.filter(|it| it.kind() == PartyKind::Workload)?;
        let peer = self.client(party)?.peer?;
        let identity = self.mesh.stored_identity(&peer.id);
        served_gateway(self.mesh, &party.namespace, &identity).cloned()
    }

    /// Returns a probe for each listener and hostname of the flow's route.
    fn gateway_probes(&mut self, name: &Name, flow: &Flow, base: &Probe) -> Vec<Probe> {
        let mesh = self.mesh;
        let kinds = match flow.protocol() {
            Protocol::Tcp => [Kind::TlsRoute, Kind::TcpRoute],
            Protocol::Grpc => [Kind::GrpcRoute, Kind::HttpRoute],
            Protocol::Http | Protocol::Unspecified => [Kind::HttpRoute, Kind::GrpcRoute],
        };
        let gateway = self
            .gateways
            .entry(name.clone())
            .or_insert_with(|| resolve(mesh, name));
        let Some((gateway, route)) = gateway
            .as_ref()
            .zip(Cause::route(mesh, &kinds, &flow.route).object)
        else {
            return Vec::new();
        };
        let (any, listed) = ([String::new()], mesh.hostnames_of(&route));
        let mut probes = Vec::new();
        // A flow has its backend's port, and not the listener's.
        for listener in gateway.listeners_for(mesh, &route) {
            let own = if listed.is_empty() { &any } else { listed }
                .iter()
                .map(|it| match narrower_hostname(it, &listener.hostname) {
                    "" => "*",
                    narrower => narrower,
                });
            let hostnames = own.flat_map(|own| {
                let suffix = own.strip_prefix('*');
                let covered = self.changed_hosts.iter().copied().filter(move |it| {
                    *it != own && suffix.is_some_and(|suffix| it.ends_with(suffix))
                });
                covered.chain([own])
            });
            for hostname in hostnames {
                let mut probe = Probe {
                    host: hostname.replace('*', ANY_LABEL),
                    port: listener.port,
                    is_tls: !matches!(
                        listener.protocol,
                        Some(ListenerProtocol::Http | ListenerProtocol::Tcp)
                    ),
                    gateway: Some(name.clone()),
                    ..base.clone()
                };
                if let Some((head, host)) = probe
                    .head
                    .as_mut()
                    .zip(HeaderValue::from_str(&probe.host).ok())
                {
                    head.headers.insert(HOST, host);
                }
                if hostname.contains('*') {
                    probe.unknowns.headers.push(HOST.to_string());
                }
                probes.push(probe);
            }
        }
        if probes.len() > MAX_HOSTS {
            // A sample of them could miss a change.
            probes.clear();
        }
        probes
    }
}

/// Builds a flow's request without its destination. A flow has at most a method and a template.
fn probe(flow: &Flow) -> Option<Probe> {
    let is_grpc = flow.protocol() == Protocol::Grpc;
    let (method, template) = match flow.operation.split_once(' ') {
        _ if is_grpc => ("POST", &*flow.operation),
        Some(parts) => parts,
        None => ("OTHER", ""),
    };
    let path = template
        .replace(ID_PLACEHOLDER, ANY_ID)
        .replace(REST_PLACEHOLDER, ANY_REST);
    let any_path = || new_head(Method::GET, &format!("/{ANY_REST}"), is_grpc);
    let known = method
        .parse()
        .ok()
        .filter(|_| path.starts_with('/'))
        .and_then(|it| new_head(it, &path, is_grpc));
    Some(Probe {
        unknowns: Unknowns {
            other_headers: true,
            query: !is_grpc,
            method: method == "OTHER" || known.is_none(),
            path: true,
            token: true,
            server_name: true,
            ..Unknowns::default()
        },
        head: if flow.protocol() == Protocol::Tcp {
            None
        } else {
            Some(known.or_else(any_path)?)
        },
        ..Probe::default()
    })
}
