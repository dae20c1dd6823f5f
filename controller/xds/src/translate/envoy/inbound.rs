//! Envoy's inbound listener, `in/<namespace>/<workload>`.
//!
//! On the mesh port, SNI selects the application port and ALPN the protocol. Redirected connections
//! are plaintext, which only permissive ports accept, or mesh TLS for their own port.

use std::net::SocketAddr;
use std::sync::Arc;

use xds_api::envoy::config::accesslog::v3;
use xds_api::envoy::config::core::v3::TrafficDirection;
use xds_api::envoy::config::listener::v3::filter_chain_match::ConnectionSourceType;
use xds_api::envoy::config::listener::v3::{Filter, FilterChain, FilterChainMatch};
use xds_api::maille::v1::Protocol;
use xds_api::type_url::TypeUrl;

use super::access_log::AccessLogBuilder;
use super::linkerd::ClientIdHeader;
use super::tls::{accept_allowed_peers, accept_trust_domain};
use super::{
    BLACKHOLE, OPAQUE_ALPN, allowed_peers, application_cluster, authorization, chain,
    envoy_instance, external_auth, headers, http, jwt, paths, plaintext_cluster, rate_limit,
};
use crate::names::{
    self, AllowedPeersName, AuthFilterName, HeaderFilterName, JwtFilterName, PathFilterName,
};
use crate::translate::authz::revoked;
use crate::translate::authz::rules::WorkloadRules;
use crate::translate::messages::uint32;
use crate::translate::upstream::protocol::{may_be_http, may_be_opaque};
use crate::translate::upstream::sni;
use crate::translate::workload::declared::port_protocols;
use crate::translate::workload::{access_log, logged_parameters, mtls_mode, overrides, protocols};
use crate::translate::{ResourceRef, TranslatedResource};
use controller_model::kinds::{AccessLog, MtlsMode, MtlsPort};
use controller_model::{Mesh, Name};

/// The ALPN protocols of mesh connections.
const HTTP_ALPNS: [&str; 2] = ["h2", "http/1.1"];
const ALL_ALPNS: [&str; 3] = [HTTP_ALPNS[0], HTTP_ALPNS[1], OPAQUE_ALPN];
/// The stat prefix of connections that are denied because they have no identity.
const DENIED_STAT_PREFIX: &str = "denied";

/// Values of the access log's `tls` field, with and without mesh TLS.
const TLS_MESH: &str = "mesh";
const TLS_NONE: &str = "none";

/// One port of the workload.
struct InboundPort<'a> {
    mesh: &'a Mesh,
    workload: &'a Name,
    number: u16,
    protocol: Protocol,
    /// Whether meshed clients may send requests. If only a Service declares the port opaque, a
    /// client can still detect HTTP when it calls another Service or the pod's address.
    accepts_mesh_http: bool,
    /// Whether the port's HTTP chains get another name, so that Envoy closes their open streams. No
    /// other change closes them, and this one closes no stream that is still allowed.
    closes_streams: bool,
    /// The cluster of the clients without mesh TLS.
    plaintext_cluster: String,
    access_log: AccessLog,
    modern: bool,
}

/// The names of a port's HTTP filters, apart from its rules and rate limits.
struct FilterNames {
    paths: PathFilterName,
    headers: HeaderFilterName,
    jwt: JwtFilterName,
    auth: AuthFilterName,
}

/// Translates the inbound listener. `modern` means Envoy 1.40 or later. Older versions NACK the
/// access log config, and those before 1.36 also NACK header removal by regex.
pub(super) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    workload: &Name,
    modern: bool,
) -> Option<TranslatedResource> {
    let instance = envoy_instance(mesh, workload)?;
    let listeners = instance.envoy.as_ref()?;
    let mesh_port = listeners.mesh.first()?.parse::<SocketAddr>().ok()?.port();
    let labels = mesh.merged_labels(workload);
    let overrides = overrides(mesh, workload, &labels);
    let access_log = if modern {
        access_log(mesh, workload, &labels)
    } else {
        AccessLog::None
    };
    let declared = protocols(Some(instance), mesh.workload(workload));
    let rules = WorkloadRules::new(mesh, workload, &labels);
    let ports: Vec<InboundPort> = port_protocols(mesh, workload, &labels)
        .into_iter()
        .filter(|(number, _)| instance.port(*number).is_some())
        .map(|(number, protocol)| InboundPort {
            mesh,
            workload,
            number,
            protocol,
            accepts_mesh_http: declared.get(&number).copied().is_none_or(may_be_http),
            closes_streams: rules.denies_everything(number),
            plaintext_cluster: plaintext_cluster(mesh, instance, number),
            access_log,
            modern,
        })
        .collect();

    let mut chains = Vec::new();
    let mut detected = Vec::new();
    let inspects_all_ports = mesh.mtls_port() >= MtlsPort::PreferMesh;
    let closed = mesh.closed_on_mesh_port(instance);
    for port in &ports {
        let clients = if closed.contains(port.number) {
            ConnectionSourceType::SameIpOrLoopback
        } else {
            ConnectionSourceType::Any
        };
        chains.extend(port.mesh_chains("mesh", mesh_port, clients));
        if inspects_all_ports {
            chains.extend(port.mesh_chains("direct", port.number, ConnectionSourceType::Any));
        }
        if mtls_mode(mesh, workload, &overrides, Some(port.number)) == MtlsMode::Permissive {
            let mut plaintext = port.plaintext_chains();
            if inspects_all_ports && port.protocol == Protocol::Detect {
                plaintext = with_application_tls(plaintext);
            }
            chains.extend(plaintext);
            detected.extend((port.protocol == Protocol::Detect).then_some(port.number));
        }
    }
    if chains.is_empty() {
        // Envoy rejects a listener without filter chains, and there is no traffic to accept.
        return None;
    }
    let mut listener = chain::bound_listener(&listeners.mesh)?;
    listener.name = name.to_string();
    listener.traffic_direction = TrafficDirection::Inbound as i32;
    listener.filter_chains = chains;
    listener.listener_filters = vec![
        chain::original_destination(),
        chain::tls_inspector((!inspects_all_ports).then_some(mesh_port)),
    ];
    if !detected.is_empty() {
        let inspector = chain::http_inspector(Some(&detected));
        listener.listener_filters.push(inspector);
    }
    chain::set_detect_timeout(&mut listener);
    let links = links(mesh, &ports);
    Some(TranslatedResource::new(name, &listener, links))
}

/// Adds a chain for an application's own TLS, whose ALPN would otherwise select the HTTP chain.
fn with_application_tls(mut chains: Vec<FilterChain>) -> Vec<FilterChain> {
    let mut tls = chains.last().cloned();
    for chain in &mut chains {
        let condition = chain.filter_chain_match.get_or_insert_default();
        condition.transport_protocol = "raw_buffer".to_owned();
    }
    if let Some(chain) = &mut tls {
        chain.name.push_str(" tls");
    }
    chains.extend(tls);
    chains
}

impl InboundPort<'_> {
    /// Builds the filter chains for the mesh TLS that `clients` send to the port `dialled`.
    fn mesh_chains(
        &self,
        prefix: &str,
        dialled: u16,
        clients: ConnectionSourceType,
    ) -> Vec<FilterChain> {
        let chain = |kind: &str, alpn: &[&str], socket, filters| FilterChain {
            name: format!("{prefix} {kind} {}", self.number),
            filter_chain_match: Some(FilterChainMatch {
                destination_port: uint32(u32::from(dialled)),
                source_type: clients as i32,
                transport_protocol: "tls".to_owned(),
                server_names: vec![sni(self.number)],
                application_protocols: to_strings(alpn),
                ..Default::default()
            }),
            transport_socket: Some(socket),
            filters,
            metadata: revoked::revocation_marker(self.mesh),
        };
        let http = self.accepts_mesh_http.then(|| {
            let alpns = match self.protocol {
                // A peer that does not know the port's protocol treats a slow client as opaque.
                Protocol::Http => &ALL_ALPNS[..],
                _ => &HTTP_ALPNS[..],
            };
            let socket = accept_trust_domain(self.mesh, alpns);
            chain(
                self.http_kind(),
                alpns,
                socket,
                vec![self.http_filter(TLS_MESH, &self.cluster())],
            )
        });
        let opaque = may_be_opaque(self.protocol).then(|| {
            let callers = accept_allowed_peers(&self.callers(), &[OPAQUE_ALPN]);
            let log = self.log(TLS_MESH).connections();
            let filters = self.tcp_filters(&self.cluster(), &self.cluster(), log);
            chain("tcp", &[OPAQUE_ALPN], callers, filters)
        });
        http.into_iter().chain(opaque).collect()
    }

    /// Builds the filter chains for plaintext that is redirected from the application port.
    fn plaintext_chains(&self) -> Vec<FilterChain> {
        let chain = |kind: &str, protocols: &[&str], filters| FilterChain {
            name: format!("clear {kind} {}", self.number),
            filter_chain_match: Some(FilterChainMatch {
                destination_port: uint32(u32::from(self.number)),
                application_protocols: to_strings(protocols),
                ..Default::default()
            }),
            filters,
            ..Default::default()
        };
        // Inspect only undeclared ports, so that others forward the first byte immediately.
        let inspected = match self.protocol {
            Protocol::Detect => &chain::HTTP_PROTOCOLS[..],
            _ => &[],
        };
        let http = may_be_http(self.protocol).then(|| {
            chain(
                self.http_kind(),
                inspected,
                vec![self.http_filter(TLS_NONE, &self.plaintext_cluster)],
            )
        });
        let opaque = may_be_opaque(self.protocol).then(|| {
            // Plaintext has no identity to check in a handshake. If the rules change to deny all
            // plaintext, replacing this chain rightly closes its connections.
            let log = self.log(TLS_NONE);
            let filters = if allowed_peers::allows_plaintext(self.mesh, self.workload, self.number)
            {
                self.tcp_filters(&self.cluster(), &self.plaintext_cluster, log.connections())
            } else {
                self.tcp_filters(DENIED_STAT_PREFIX, BLACKHOLE, log.denied())
            };
            chain("tcp", &[], filters)
        });
        http.into_iter().chain(opaque).collect()
    }

    fn http_kind(&self) -> &'static str {
        if self.closes_streams {
            "denied http"
        } else {
            "http"
        }
    }

    fn cluster(&self) -> String {
        application_cluster(self.workload, self.number)
    }

    /// Builds the connection manager. It has the filters of all policies in advance, because a
    /// changed listener closes streams.
    fn http_filter(&self, tls: &'static str, cluster: &str) -> Filter {
        let names = self.filter_names();
        // The rules need the normalized path and the token's claims.
        let mut filters = vec![
            paths::http_filter(&names.paths),
            headers::http_filter(&names.headers),
            jwt::http_filter(&names.jwt),
        ];
        let rules = authorization::names(self.workload, self.number, true);
        filters.extend(rules.map(|name| http::rbac_filter(name.to_string())));
        if self.modern {
            filters.extend(rate_limit::filters(self.workload, self.number));
        }
        filters.push(external_auth::http_filter(&names.auth));
        let log = self.log(tls).requests(logged_parameters(self.mesh));
        let client_id = ClientIdHeader::new(self.mesh, self.workload, tls == TLS_MESH);
        http::inbound_filter(
            &self.cluster(),
            cluster,
            filters,
            log,
            self.modern,
            client_id,
        )
    }

    fn filter_names(&self) -> FilterNames {
        let port = self.number;
        let workload = || self.workload.clone();
        FilterNames {
            paths: PathFilterName {
                workload: workload(),
                port,
            },
            headers: HeaderFilterName {
                workload: workload(),
                port,
            },
            jwt: JwtFilterName {
                workload: workload(),
                port,
            },
            auth: AuthFilterName {
                workload: workload(),
                port,
            },
        }
    }

    fn log(&self, tls: &'static str) -> AccessLogBuilder<'_> {
        AccessLogBuilder {
            settings: self.mesh.settings().map(|it| &it.object.spec.access_log),
            format: self.access_log,
            service: format!("{}:{}", self.workload, self.number),
            tls,
        }
    }

    fn callers(&self) -> AllowedPeersName {
        AllowedPeersName {
            workload: self.workload.clone(),
            port: self.number,
        }
    }

    fn tcp_filters(
        &self,
        stat_prefix: &str,
        cluster: &str,
        log: Vec<v3::AccessLog>,
    ) -> Vec<Filter> {
        let rules = authorization::names(self.workload, self.number, false);
        let mut filters = rules
            .map(|name| authorization::network_filter(name.to_string()))
            .to_vec();
        filters.push(chain::logged_tcp_proxy(stat_prefix, cluster, log));
        filters
    }
}

fn to_strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|&text| text.to_owned()).collect()
}

fn links(mesh: &Mesh, ports: &[InboundPort]) -> Vec<ResourceRef> {
    let mut links = vec![(TypeUrl::Secret, names::roots_secret(mesh.original_domain()))];
    for port in ports {
        links.push((TypeUrl::Cluster, port.cluster().into()));
        if port.plaintext_cluster != port.cluster() {
            links.push((TypeUrl::Cluster, port.plaintext_cluster.as_str().into()));
        }
        let mut rules = Vec::new();
        if port.accepts_mesh_http {
            rules.extend(authorization::names(port.workload, port.number, true));
            let names = port.filter_names();
            let filters = [
                names.paths.to_string(),
                names.headers.to_string(),
                names.jwt.to_string(),
                names.auth.to_string(),
            ];
            links.extend(filters.map(|name| (TypeUrl::Extension, name.into())));
            if port.modern {
                links.extend(rate_limit::links(port.workload, port.number));
            }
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
