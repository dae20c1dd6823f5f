//! Envoy's HTTP connection managers, inbound and outbound.

use std::time::Duration;

use prost::Name;
use xds_api::envoy::config::accesslog::v3::AccessLog;
use xds_api::envoy::config::common::mutation_rules::v3::{HeaderMutation, header_mutation};
use xds_api::envoy::config::common::mutation_rules::v3::header_mutation::RemoveOnMatch;
use xds_api::envoy::config::core::v3::data_source::Specifier;
use xds_api::envoy::config::core::v3::{DataSource, Http2ProtocolOptions, TypedExtensionConfig};
use xds_api::envoy::config::listener::v3::Filter;
use xds_api::envoy::config::route::v3::{Route, RouteAction};
use xds_api::envoy::config::route::v3::route::Action;
use xds_api::envoy::config::route::v3::route_action::ClusterSpecifier;
use xds_api::envoy::extensions::filters::http::lua::v3::Lua;
use xds_api::envoy::extensions::filters::http::rbac::v3::Rbac;
use xds_api::envoy::extensions::filters::http::router::v3::Router;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::{
    HttpConnectionManager, HttpFilter, Rds, http_filter,
};
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::http_connection_manager::{
    ForwardClientCertDetails, RouteSpecifier, ServerHeaderTransformation,
    SetCurrentClientCertDetails,
};
use xds_api::envoy::extensions::http::early_header_mutation::header_mutation::v3 as early;
use xds_api::google::protobuf::Any;

use super::chain::{ads, ecds_source};
use super::linkerd::{CLIENT_ID_PATTERN, ClientIdHeader};
use super::transparency;
use crate::translate::messages::{
    self, HTTP_CONNECTION_MANAGER, boolean, extension, network_filter, pack, proto_duration,
    regex_matcher, route_configuration, uint32,
};
use crate::translate::route::matching::catch_all_route;

/// Header names that an application may read as `x-forwarded-client-cert`: lighttpd treats every
/// non-alphanumeric character as `-`. Envoy lowercases names.
const XFCC_PATTERN: &str = "x[^a-z0-9]forwarded[^a-z0-9]client[^a-z0-9]cert";
/// The variants to strip on an Envoy that removes headers only by exact name. CGI-style servers
/// (WSGI, Rack) treat `_` as `-`.
const XFCC_VARIANTS: [&str; 7] = [
    "x-forwarded-client_cert",
    "x-forwarded_client-cert",
    "x-forwarded_client_cert",
    "x_forwarded-client-cert",
    "x_forwarded-client_cert",
    "x_forwarded_client-cert",
    "x_forwarded_client_cert",
];

/// The bytes that Envoy buffers for one slow HTTP/2 stream, and that one round trip can carry.
const STREAM_WINDOW: u32 = 1 << 20;
/// HTTP/2's largest window. With Envoy's defaults, two slow streams fill their connection's.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;

/// Returns the HTTP/2 settings of listeners and clusters.
pub(super) fn http2_options() -> Http2ProtocolOptions {
    Http2ProtocolOptions {
        initial_stream_window_size: uint32(STREAM_WINDOW),
        initial_connection_window_size: uint32(CONNECTION_WINDOW),
        // Without this, one WebSocket over HTTP/2 closes the whole shared connection.
        allow_connect: true,
    }
}

/// Builds the outbound filter, which fetches `routes` by RDS and strips the application's
/// `x-forwarded-client-cert`. `filters` are the HTTP filters that the routes need.
pub(super) fn outbound_filter(stat_prefix: &str, routes: &str, filters: Vec<HttpFilter>) -> Filter {
    let rds = Rds {
        config_source: ads(),
        route_config_name: routes.to_owned(),
    };
    let manager = connection_manager(stat_prefix, RouteSpecifier::Rds(rds), filters);
    network_filter(HTTP_CONNECTION_MANAGER, &manager)
}

/// Builds the inbound filter, which forwards authorized requests to the application with the peer's
/// identity. For `modern`, see `inbound::translate`.
pub(super) fn inbound_filter(
    name: &str,
    cluster: &str,
    filters: Vec<HttpFilter>,
    access_log: Vec<AccessLog>,
    modern: bool,
    client_id: ClientIdHeader<'_>,
) -> Filter {
    let (extensions, removed) = if modern {
        (vec![strip_identity_headers()], Vec::new())
    } else {
        let names = XFCC_VARIANTS.into_iter().chain(client_id.names());
        (Vec::new(), names.map(str::to_owned).collect())
    };
    let action = Action::Route(RouteAction {
        cluster_specifier: Some(ClusterSpecifier::Cluster(cluster.to_owned())),
        // The client's proxy enforces the timeout.
        timeout: Some(proto_duration(Duration::ZERO)),
        ..Default::default()
    });
    let route = Route {
        request_headers_to_remove: removed,
        ..catch_all_route(action)
    };
    let routes = RouteSpecifier::RouteConfig(route_configuration(name, vec![route]));
    let mut manager = connection_manager(name, routes, filters);
    manager.forward_client_cert_details = ForwardClientCertDetails::SanitizeSet as i32;
    manager.set_current_client_cert_details = Some(SetCurrentClientCertDetails { uri: true });
    manager.early_header_mutation_extensions = extensions;
    if let Some(script) = client_id.script() {
        let filter = messages::http_filter("l5d-client-id", lua(script));
        manager.http_filters.insert(0, filter);
    }
    // The `paths` filter normalizes paths, and only on ports whose policies read them.
    manager.normalize_path = boolean(false);
    manager.access_log = access_log;
    transparency::serve_like_a_sidecar(&mut manager, modern);
    network_filter(HTTP_CONNECTION_MANAGER, &manager)
}

/// Strips every spelling of the identity headers. Must be an early mutation, because the patterns
/// also match the headers that Envoy adds.
fn strip_identity_headers() -> TypedExtensionConfig {
    let removal = |pattern| HeaderMutation {
        action: Some(header_mutation::Action::RemoveOnMatch(RemoveOnMatch {
            key_matcher: Some(regex_matcher(pattern)),
        })),
    };
    let config = early::HeaderMutation {
        mutations: [XFCC_PATTERN, CLIENT_ID_PATTERN].map(removal).into(),
    };
    let name = "envoy.http.early_header_mutation.header_mutation";
    extension(name, pack(&config))
}

/// Builds an RBAC filter that fetches its rules by ECDS.
pub(super) fn rbac_filter(name: String) -> HttpFilter {
    let source = ecds_source(Rbac::type_url());
    HttpFilter {
        name,
        config_type: Some(http_filter::ConfigType::ConfigDiscovery(source)),
    }
}

/// Builds a filter that fetches its config by ECDS: an `M`, or an RBAC filter that passes or denies
/// everything in its place.
pub(super) fn optional_filter<M: Name>(name: String) -> HttpFilter {
    let mut source = ecds_source(M::type_url());
    source.type_urls.push(Rbac::type_url());
    HttpFilter {
        name,
        config_type: Some(http_filter::ConfigType::ConfigDiscovery(source)),
    }
}

/// Builds the config of a Lua filter.
pub(super) fn lua(script: String) -> Any {
    pack(&Lua {
        default_source_code: Some(DataSource {
            specifier: Some(Specifier::InlineBytes(script.into())),
        }),
    })
}

fn connection_manager(
    stat_prefix: &str,
    routes: RouteSpecifier,
    mut filters: Vec<HttpFilter>,
) -> HttpConnectionManager {
    let router = Router {
        suppress_envoy_headers: true,
    };
    filters.push(messages::http_filter(
        "envoy.filters.http.router",
        pack(&router),
    ));
    let mut manager = HttpConnectionManager {
        stat_prefix: stat_prefix.to_owned(),
        route_specifier: Some(routes),
        http_filters: filters,
        http2_protocol_options: Some(http2_options()),
        server_header_transformation: ServerHeaderTransformation::PassThrough as i32,
        // The mesh imposes no stream idle timeout.
        stream_idle_timeout: Some(proto_duration(Duration::ZERO)),
        generate_request_id: boolean(false),
        skip_xff_append: true,
        ..Default::default()
    };
    transparency::accept_ordinary_requests(&mut manager);
    manager
}
