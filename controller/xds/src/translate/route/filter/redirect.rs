//! The `RequestRedirect` filter, with Gateway API's handling of ports and slashes.

use xds_api::envoy::config::route::v3::RedirectAction;
use xds_api::envoy::config::route::v3::redirect_action::{
    PathRewriteSpecifier, RedirectResponseCode, SchemeRewriteSpecifier,
};
use xds_api::envoy::config::route::v3::route::Action;
use xds_api::envoy::config::route::v3::route_match::PathSpecifier;

use super::{RouteFilter, RuleRoutes};
use crate::scope::Dialect;
use crate::translate::route::matching::matched_prefix;
use controller_capabilities::Feature;
use controller_model::kinds::route::http::{Filter, PathModifier, Redirect, Scheme};

pub(super) const FILTER: RouteFilter = RouteFilter {
    feature: Feature::Redirects,
    apply,
    envoy_filter: None,
};

/// Replaces the rule's action with the redirect, unless the rule rejects its requests.
fn apply(out: &mut RuleRoutes<'_>) {
    let redirect = out.rule.filters.iter().find_map(|filter| match filter {
        Filter::RequestRedirect { request_redirect } => Some(request_redirect),
        _ => None,
    });
    let Some(redirect) = redirect.filter(|_| out.rule.refused.is_none()) else {
        return;
    };
    let scheme = redirect.scheme.map(|scheme| match scheme {
        Scheme::Http => "http".to_owned(),
        Scheme::Https => "https".to_owned(),
    });
    let actions = out.actions;
    let action = RedirectAction {
        scheme_rewrite_specifier: scheme.map(SchemeRewriteSpecifier::SchemeRedirect),
        host_redirect: redirect.hostname.clone().unwrap_or_default(),
        port_redirect: u32::from(port(redirect, actions.dialect, actions.listener_port)),
        path_rewrite_specifier: None,
        response_code: response_code(redirect.status_code) as i32,
    };
    out.clusters.clear();
    for route in std::mem::take(&mut out.routes) {
        for (path, rewrite) in paths(matched_prefix(out.condition), redirect.path.as_ref()) {
            let mut route = route.clone();
            if path.is_some() {
                route.r#match.get_or_insert_default().path_specifier = path;
            }
            route.action = Some(Action::Redirect(RedirectAction {
                path_rewrite_specifier: rewrite,
                ..action.clone()
            }));
            out.routes.push(route);
        }
    }
}

/// Returns the path rewrites, each with the path to match if it differs from the rule's. Envoy
/// replaces a prefix byte for byte, so removing the prefix `matched` but not its slash takes two.
fn paths(
    matched: &str,
    modifier: Option<&PathModifier>,
) -> Vec<(Option<PathSpecifier>, Option<PathRewriteSpecifier>)> {
    let full_path = |path: &str| Some(PathRewriteSpecifier::PathRedirect(path.to_owned()));
    let prefix = |prefix: &str| Some(PathRewriteSpecifier::PrefixRewrite(prefix.to_owned()));
    match modifier {
        None => vec![(None, None)],
        Some(PathModifier::ReplaceFullPath { replace_full_path }) => {
            vec![(None, full_path(replace_full_path))]
        }
        Some(PathModifier::ReplacePrefixMatch {
            replace_prefix_match,
        }) => match (matched, replace_prefix_match.trim_end_matches('/')) {
            ("", replacement) => vec![(None, prefix(&format!("{replacement}/")))],
            (_, "") => {
                let exact = PathSpecifier::Path(matched.to_owned());
                let below = PathSpecifier::Prefix(format!("{matched}/"));
                vec![(Some(exact), full_path("/")), (Some(below), prefix("/"))]
            }
            (_, replacement) => vec![(None, prefix(replacement))],
        },
    }
}

/// Returns the explicit port, else the scheme's well-known port, else the listener's, as Gateway
/// API specifies. 0 omits the port.
///
/// Envoy writes any configured port into `Location`, even the scheme's default. Given 0, it keeps
/// the request's port, which is absent only for port 80.
fn port(redirect: &Redirect, dialect: Dialect, listener: u16) -> u16 {
    let well_known = redirect.scheme.map(|scheme| match scheme {
        Scheme::Http => 80,
        Scheme::Https => 443,
    });
    let port = redirect.port.or(well_known).unwrap_or(listener);
    let can_omit = redirect.hostname.is_some() || listener == 80;
    match dialect {
        Dialect::Envoy if port == well_known.unwrap_or(80) && can_omit => 0,
        _ => port,
    }
}

fn response_code(status: Option<u16>) -> RedirectResponseCode {
    match status {
        Some(301) => RedirectResponseCode::MovedPermanently,
        Some(303) => RedirectResponseCode::SeeOther,
        Some(307) => RedirectResponseCode::TemporaryRedirect,
        Some(308) => RedirectResponseCode::PermanentRedirect,
        // `apply` accepts only these codes and 302.
        _ => RedirectResponseCode::Found,
    }
}
