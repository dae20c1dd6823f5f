//! Session persistence: Envoy's stateful session filter, or the native proxy's route extension.

use aws_lc_rs::digest::{SHA256, digest};
use xds_api::envoy::extensions::filters::http::stateful_session::v3::stateful_session_per_route::Override;
use xds_api::envoy::extensions::filters::http::stateful_session::v3::{
    StatefulSession, StatefulSessionPerRoute,
};
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::HttpFilter;
use xds_api::envoy::extensions::http::stateful_session::cookie::v3::CookieBasedSessionState;
use xds_api::envoy::extensions::http::stateful_session::header::v3::HeaderBasedSessionState;
use xds_api::envoy::r#type::http::v3::Cookie;
use xds_api::google::protobuf::Any;
use xds_api::maille::v1::RouteSession;

use crate::scope::Dialect;
use crate::translate::messages::{duration, extension, http_filter, pack};
use controller_model::kinds::Duration;
use controller_model::kinds::route::http::session::{SessionPersistence, SessionType};
use controller_model::{Kind, Mesh, ObjectKey};

pub(super) const ENVOY_FILTER: &str = "envoy.filters.http.stateful_session";
/// The key of `maille.v1.RouteSession` in a native route.
const NATIVE_EXTENSION: &str = "maille.session";

/// Builds the entry of `typed_per_filter_config` for the rule that is named `rule` in xDS. Returns
/// `None` for gRPC, which balances as usual.
pub(super) fn route_extension(
    dialect: Dialect,
    rule: &str,
    session: &SessionPersistence,
) -> Option<(String, Any)> {
    let name = session.session_name.clone();
    let name = name.unwrap_or_else(|| default_name(rule));
    if dialect == Dialect::Envoy {
        return Some((ENVOY_FILTER.to_owned(), envoy_config(name, session)));
    }
    let config = RouteSession {
        name,
        in_header: session.session_type == SessionType::Header,
        timeout_millis: session.absolute_timeout.map_or(0, Duration::as_millis),
        permanent: session.is_permanent(),
    };
    (dialect == Dialect::Native).then(|| (NATIVE_EXTENSION.to_owned(), pack(&config)))
}

/// Derives the name from the rule's, because rules must not share sessions (GEP-1619).
fn default_name(rule: &str) -> String {
    let hash = digest(&SHA256, rule.as_bytes());
    format!("x-session-{}", hex::encode(&hash.as_ref()[..4]))
}

fn envoy_config(name: String, session: &SessionPersistence) -> Any {
    let state = match session.session_type {
        SessionType::Cookie => {
            let cookie = Some(Cookie {
                name,
                ttl: session.absolute_timeout.map(duration),
                path: "/".to_owned(),
            });
            let config = pack(&CookieBasedSessionState { cookie });
            extension("envoy.http.stateful_session.cookie", config)
        }
        SessionType::Header => {
            let config = pack(&HeaderBasedSessionState { name });
            extension("envoy.http.stateful_session.header", config)
        }
    };
    pack(&StatefulSessionPerRoute {
        r#override: Some(Override::StatefulSession(StatefulSession {
            session_state: Some(state),
        })),
    })
}

/// Builds the filter for Envoy's listener, which acts only on routes that configure it.
pub(super) fn envoy_filter() -> HttpFilter {
    http_filter(ENVOY_FILTER, pack(&StatefulSession::default()))
}

/// Returns whether any rule of a route has session persistence.
pub(super) fn is_used_by(mesh: &Mesh, route: &ObjectKey) -> bool {
    match route.kind() {
        Kind::HttpRoute => mesh.http_routes().get(&route.name).is_some_and(|entry| {
            let mut rules = entry.object.spec.rules.iter();
            rules.any(|rule| rule.session_persistence.is_some())
        }),
        Kind::GrpcRoute => mesh.grpc_routes().get(&route.name).is_some_and(|entry| {
            let mut rules = entry.object.spec.rules.iter();
            rules.any(|rule| rule.session_persistence.is_some())
        }),
        _ => false,
    }
}
