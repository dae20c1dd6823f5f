//! RBAC filters for one workload port, served by ECDS. Rules inside a listener would leave open
//! connections under the old rules.
//!
//! An Envoy filter has one action, so deny and allow rules are separate filters. On an opaque
//! connection they run when the first bytes arrive. They then deny only clients admitted under
//! older rules, because `allowed_peers` rejects all others.

use std::sync::Arc;

use prost::Name as MessageName;
use xds_api::envoy::config::listener::v3::Filter;
use xds_api::envoy::config::rbac::v3::Rbac;
use xds_api::envoy::config::rbac::v3::rbac::Action;
use xds_api::envoy::extensions::filters::http::rbac::v3::Rbac as HttpRbac;
use xds_api::envoy::extensions::filters::network::rbac::v3::Rbac as NetworkRbac;
use xds_api::google::protobuf::Any;

use super::{chain, envoy_instance, paths};
use crate::names::AuthzName;
use crate::scope::Dialect;
use crate::translate::TranslatedResource;
use crate::translate::authz::rbac;
use crate::translate::messages::{extension, pack};
use crate::translate::route::connection_auth::{
    LOGIN_HEADERS, LOGIN_PATTERN, REJECTION_NAME, rejects_logins,
};
use crate::translate::workload::protocols;
use controller_model::{Mesh, Name};

/// Returns the names of a port's deny and allow filters.
pub(super) fn names(workload: &Name, port: u16, is_http: bool) -> [AuthzName; 2] {
    [true, false].map(|denies| AuthzName {
        workload: workload.clone(),
        port,
        is_http,
        is_deny: denies,
    })
}

/// Builds a network filter that fetches its rules by ECDS.
pub(super) fn network_filter(name: String) -> Filter {
    chain::ecds_filter(name, NetworkRbac::type_url())
}

/// Builds a filter that denies everything.
pub(super) fn deny_all(is_http: bool) -> Any {
    rbac_filter(is_http, Some(rbac::deny_all()), None)
}

pub(super) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    authorization: &AuthzName,
) -> Option<TranslatedResource> {
    let (workload, port) = (&authorization.workload, authorization.port);
    let instance = envoy_instance(mesh, workload)?;
    instance.port(port)?;
    let mut enforced = rbac::enforced_rules(mesh, authorization, Dialect::Envoy);
    if authorization.is_http && authorization.is_deny {
        let mut denials = Vec::new();
        if paths::is_needed(mesh, workload, port) {
            denials.push(paths::deny_unnormalized());
        }
        let protocol = *protocols(Some(instance), mesh.workload(workload)).get(&port)?;
        if rejects_logins(mesh, protocol) {
            let logins = rbac::header_policy(&LOGIN_HEADERS, LOGIN_PATTERN);
            denials.push((REJECTION_NAME.to_owned(), logins));
        }
        if !denials.is_empty() {
            let rules = enforced.get_or_insert_default();
            rules.set_action(Action::Deny);
            rules.policies.extend(denials);
        }
    }
    let shadow = rbac::shadow_rules(mesh, authorization);
    let config = extension(&name, rbac_filter(authorization.is_http, enforced, shadow));
    Some(TranslatedResource::leaf(name, &config))
}

fn rbac_filter(is_http: bool, rules: Option<Rbac>, shadow_rules: Option<Rbac>) -> Any {
    if is_http {
        return pack(&HttpRbac {
            rules,
            shadow_rules,
        });
    }
    pack(&NetworkRbac {
        rules,
        shadow_rules,
        stat_prefix: "authz".to_owned(),
    })
}
