//! The routes of an Envoy's egress listener, with one virtual host for each external host.

use std::collections::BTreeSet;
use std::sync::Arc;

use xds_api::envoy::config::route::v3::route::Action;
use xds_api::envoy::config::route::v3::route_action::ClusterSpecifier;
use xds_api::envoy::config::route::v3::{
    DirectResponseAction, Route, RouteAction, RouteConfiguration, VirtualHost,
};
use xds_api::maille::v1::Protocol;

use super::cluster::{self, HTTP_PASSTHROUGH};
use super::targets_at;
use crate::scope::Dialect;
use crate::translate::envoy::PASSTHROUGH;
use crate::translate::route::connection_auth::reject_logins;
use crate::translate::route::matching::catch_all_route;
use crate::translate::route::route_config;
use crate::translate::upstream::external::port_ref;
use crate::translate::{TranslatedResource, cluster_links};
use controller_model::Mesh;
use controller_model::policies::egress::ExternalTarget;

const FORBIDDEN: u32 = 403;
const UNAVAILABLE: u32 = 503;

/// Returns the name of a namespace's routes for a port. `unlisted` is the cluster that connections
/// to unlisted hosts would get.
pub(super) fn name(namespace: &str, port: u16, unlisted: &str) -> String {
    format!("egress/{namespace}/{port}/{unlisted}")
}

pub(super) fn has_http_hosts(target: ExternalTarget<'_>) -> bool {
    target.port.app_protocol.is_http() && !target.spec.hosts.is_empty()
}

/// Translates the routes with this [`name`]. Returns `None` for any other name.
pub(crate) fn translate(mesh: &Mesh, name: &Arc<str>) -> Option<TranslatedResource> {
    let (namespace, rest) = name.strip_prefix("egress/")?.split_once('/')?;
    let (port, unlisted) = rest.split_once('/')?;
    let port: u16 = port.parse().ok()?;
    let mut targets = targets_at(mesh, namespace, port);
    targets.retain(|target| has_http_hosts(*target));
    if targets.is_empty() {
        return None;
    }
    let (mut virtual_hosts, mut claimed) = (Vec::new(), BTreeSet::new());
    let mut clusters: BTreeSet<Arc<str>> = BTreeSet::new();
    for target in targets {
        let own = port_ref(target);
        let (config, used) = route_config(Dialect::Envoy, mesh, name, &own, Some(namespace))?;
        let routes = &config.virtual_hosts.first()?.routes;
        clusters.extend(used);
        for host in target.spec.hosts.iter().filter(|it| claimed.insert(*it)) {
            let routes = if !host.starts_with('*') {
                let cluster = cluster::name(target, host);
                clusters.insert(cluster.as_str().into());
                with_cluster(routes.clone(), &own.to_string(), &cluster)
            } else if mesh.tls_policy(target).is_some() || target.gateway().is_some() {
                // Envoy cannot resolve a wildcard, and must not pass these requests through.
                vec![respond(UNAVAILABLE)]
            } else {
                continue;
            };
            virtual_hosts.push(VirtualHost {
                name: host.clone(),
                domains: vec![host.clone(), format!("{host}:{port}")],
                routes,
            });
        }
    }
    let fallback = if unlisted == PASSTHROUGH {
        clusters.insert(HTTP_PASSTHROUGH.into());
        catch_all_route(Action::Route(RouteAction {
            cluster_specifier: Some(ClusterSpecifier::Cluster(HTTP_PASSTHROUGH.to_owned())),
            // Zero disables Envoy's default timeout.
            timeout: Some(Default::default()),
            ..Default::default()
        }))
    } else {
        respond(FORBIDDEN)
    };
    virtual_hosts.push(VirtualHost {
        name: "unlisted".to_owned(),
        domains: vec!["*".to_owned()],
        routes: vec![fallback],
    });
    let mut config = RouteConfiguration {
        name: name.to_string(),
        virtual_hosts,
    };
    reject_logins(mesh, Protocol::Http, &mut config);
    let links = cluster_links(clusters);
    Some(TranslatedResource::new(name.clone(), &config, links))
}

fn respond(status: u32) -> Route {
    catch_all_route(Action::DirectResponse(DirectResponseAction { status }))
}

/// Makes the routes that forward to the cluster `from` forward to `to`.
fn with_cluster(mut routes: Vec<Route>, from: &str, to: &str) -> Vec<Route> {
    for route in &mut routes {
        let Some(Action::Route(action)) = &mut route.action else {
            continue;
        };
        let names: Vec<&mut String> = match &mut action.cluster_specifier {
            Some(ClusterSpecifier::Cluster(name)) => vec![name],
            Some(ClusterSpecifier::WeightedClusters(weighted)) => {
                let clusters = weighted.clusters.iter_mut();
                clusters.map(|cluster| &mut cluster.name).collect()
            }
            _ => Vec::new(),
        };
        for name in names.into_iter().filter(|name| name.as_str() == from) {
            to.clone_into(name);
        }
    }
    routes
}
