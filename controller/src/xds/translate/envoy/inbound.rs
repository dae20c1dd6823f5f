//! `in/<namespace>/<workload>`: what an Envoy takes in for its application. Mesh connections arrive at the mesh port and say by SNI and ALPN which port
//! they mean and how they carry it; plain text arrives by redirection, and only where it is permitted.

use std::sync::Arc;

use xds_api::envoy::config::accesslog::v3;
use xds_api::envoy::config::core::v3::TrafficDirection;
use xds_api::envoy::config::listener::v3::{Filter, FilterChain, FilterChainMatch};
use xds_api::maille::v1::Protocol;
use xds_api::resource::Resource;
use xds_api::type_url::TypeUrl;

use super::super::any::number;
use super::super::declared::served;
use super::super::protocol::{may_be_http, may_be_opaque};
use super::super::upstream::sni;
use super::super::workload::{access_log, mtls, overrides, protocols, spec};
use super::super::{Link, Translated, revoked};
use super::access_log::Log;
use super::tls::{from_anybody, from_callers};
use super::{NOWHERE, allowed_peers, application_cluster, authorization, chain, http, registered};
use crate::model::kinds::{AccessLog, MtlsMode};
use crate::model::{Mesh, Name};
use crate::xds::names::{self, Callers};

/// The forms of a mesh connection, by ALPN.
const HTTP_FORMS: [&str; 2] = ["h2", "http/1.1"];
const OPAQUE_FORM: &str = "maille-tcp";
const ANY_FORM: [&str; 3] = [HTTP_FORMS[0], HTTP_FORMS[1], OPAQUE_FORM];
/// What connections are counted under that are denied for they have no name.
const DENIED: &str = "denied";

/// How the log names connections with and without TLS of the mesh.
const MESH: &str = "mesh";
const CLEAR: &str = "none";

/// One port of the workload.
struct Port<'a> {
    mesh: &'a Mesh,
    workload: &'a Name,
    number: u16,
    protocol: Protocol,
    /// Whether meshed clients may send requests. If only a Service declares the port opaque, a
    /// client can still detect HTTP when it calls another Service or the pod's address.
    takes_mesh_requests: bool,
    access_log: AccessLog,
    recent: bool,
}

/// `recent`: for an Envoy since 1.40. An older one refuses a listener with an access log of ours, and one before 1.36 what takes headers out by an expression.
pub(super) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    workload: &Name,
    recent: bool,
) -> Option<Translated> {
    let instance = registered(mesh, workload)?;
    let listeners = instance.envoy.as_ref()?;
    let mesh_port = listeners
        .mesh
        .first()?
        .parse::<std::net::SocketAddr>()
        .ok()?
        .port();
    let labels = mesh.merged_labels(workload);
    let overrides = overrides(mesh, workload, &labels);
    let access_log = match recent {
        true => access_log(mesh, workload, &labels),
        false => AccessLog::None,
    };
    let own = protocols(Some(instance), spec(mesh, workload));
    let ports: Vec<Port> = served(mesh, workload, &labels)
        .into_iter()
        .filter(|(number, _)| instance.port(*number).is_some())
        .map(|(number, protocol)| Port {
            mesh,
            workload,
            number,
            protocol,
            takes_mesh_requests: own.get(&number).copied().is_none_or(may_be_http),
            access_log,
            recent,
        })
        .collect();

    let mut chains = Vec::new();
    let mut detected = Vec::new();
    for port in &ports {
        chains.extend(port.mesh_chains(mesh_port));
        if mtls(mesh, &overrides, Some(port.number)) == MtlsMode::Permissive {
            chains.extend(port.clear_chains());
            detected.extend((port.protocol == Protocol::Detect).then_some(port.number));
        }
    }
    if chains.is_empty() {
        // Envoy takes no listener without chains, and there is nothing to take in.
        return None;
    }
    let mut listener = chain::bound(&listeners.mesh)?;
    listener.name = name.to_string();
    listener.traffic_direction = TrafficDirection::Inbound as i32;
    listener.filter_chains = chains;
    listener.listener_filters = vec![
        chain::original_destination(),
        chain::tls_inspector(Some(mesh_port)),
    ];
    if !detected.is_empty() {
        let inspector = chain::http_inspector(Some(&detected));
        listener.listener_filters.push(inspector);
    }
    chain::wait_for_first_bytes(&mut listener);
    let links = links(mesh, &ports);
    Some(Translated::new(Resource::new(name, &listener), links))
}

impl Port<'_> {
    fn mesh_chains(&self, mesh_port: u16) -> Vec<FilterChain> {
        let chain = |form: &str, alpn: &[&str], trusted, filters| FilterChain {
            name: format!("mesh {form} {}", self.number),
            filter_chain_match: Some(FilterChainMatch {
                destination_port: number(u32::from(mesh_port)),
                transport_protocol: "tls".to_owned(),
                server_names: vec![sni(self.number)],
                application_protocols: owned(alpn),
                ..Default::default()
            }),
            transport_socket: Some(trusted),
            filters,
            metadata: revoked::mark(self.mesh),
        };
        let http = self.takes_mesh_requests.then(|| {
            let forms = match self.protocol {
                // A caller that knows nothing of the port takes a client that is slow to speak for an opaque one.
                Protocol::Http => &ANY_FORM[..],
                _ => &HTTP_FORMS[..],
            };
            let anybody = from_anybody(self.mesh, forms);
            chain("http", forms, anybody, vec![self.http(MESH)])
        });
        let opaque = may_be_opaque(self.protocol).then(|| {
            let callers = from_callers(&self.callers(), &[OPAQUE_FORM]);
            let log = self.log(MESH).connections();
            let filters = self.opaque(&self.cluster(), &self.cluster(), log);
            chain("tcp", &[OPAQUE_FORM], callers, filters)
        });
        http.into_iter().chain(opaque).collect()
    }

    /// What is redirected from the port itself.
    fn clear_chains(&self) -> Vec<FilterChain> {
        let chain = |form: &str, protocols: &[&str], filters| FilterChain {
            name: format!("clear {form} {}", self.number),
            filter_chain_match: Some(FilterChainMatch {
                destination_port: number(u32::from(self.number)),
                application_protocols: owned(protocols),
                ..Default::default()
            }),
            filters,
            ..Default::default()
        };
        // Only an undeclared port is looked into; elsewhere the first byte goes through at once.
        let inspected = match self.protocol {
            Protocol::Detect => &chain::HTTP[..],
            _ => &[],
        };
        let http =
            may_be_http(self.protocol).then(|| chain("http", inspected, vec![self.http(CLEAR)]));
        let opaque = may_be_opaque(self.protocol).then(|| {
            // Who comes in clear has no name for a handshake to ask. Where the rules come to deny all of them, it is right that this chain ends.
            let filters = match allowed_peers::nameless_may(self.mesh, self.workload, self.number) {
                true => {
                    let log = self.log(CLEAR).connections();
                    self.opaque(&self.cluster(), &self.cluster(), log)
                }
                false => self.opaque(DENIED, NOWHERE, self.log(CLEAR).refused()),
            };
            chain("tcp", &[], filters)
        });
        http.into_iter().chain(opaque).collect()
    }

    fn cluster(&self) -> String {
        application_cluster(self.workload, self.number)
    }

    fn http(&self, tls: &'static str) -> Filter {
        let rules = authorization::names(self.workload, self.number, true);
        let rules = rules.map(|name| http::rules(name.to_string())).to_vec();
        let log = self.log(tls).requests();
        http::incoming(&self.cluster(), &self.cluster(), rules, log, self.recent)
    }

    fn log(&self, tls: &'static str) -> Log {
        Log {
            form: self.access_log,
            service: format!("{}:{}", self.workload, self.number),
            tls,
        }
    }

    fn callers(&self) -> Callers {
        Callers {
            workload: self.workload.clone(),
            port: self.number,
        }
    }

    fn opaque(&self, stat_prefix: &str, cluster: &str, log: Vec<v3::AccessLog>) -> Vec<Filter> {
        let rules = authorization::names(self.workload, self.number, false);
        let mut filters = rules
            .map(|name| authorization::network_filter(name.to_string()))
            .to_vec();
        filters.push(chain::logged(stat_prefix, cluster, log));
        filters
    }
}

fn owned(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|&text| text.to_owned()).collect()
}

fn links(mesh: &Mesh, ports: &[Port]) -> Vec<Link> {
    let mut links = vec![(TypeUrl::Secret, names::roots(mesh.trust_domain()))];
    for port in ports {
        links.push((TypeUrl::Cluster, port.cluster().into()));
        let mut rules = Vec::new();
        if port.takes_mesh_requests {
            rules.extend(authorization::names(port.workload, port.number, true));
        }
        if may_be_opaque(port.protocol) {
            rules.extend(authorization::names(port.workload, port.number, false));
            links.push((TypeUrl::Secret, port.callers().to_string().into()));
        }
        let rules = rules.into_iter().map(|name| name.to_string().into());
        links.extend(rules.map(|name| (TypeUrl::Extension, name)));
    }
    links
}
