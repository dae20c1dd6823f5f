//! The external services that workloads reach through a Gateway.

use xds_api::maille::v1::{self, authorization_rule::Action};

use crate::translate::gateway_policy::PolicySite;
use crate::translate::messages::duration;
use crate::translate::native::egress::{host_source, servers};
use crate::translate::upstream::external::port_ref;
use crate::translate::upstream::policy::policy;
use controller_model::Mesh;
use controller_model::gateway::{AdmittedNamespaces, ResolvedGateway, listener_policies};

/// Takes the place of a policy's name in the metrics and logs of a denied namespace.
const NOT_ADMITTED: &str = "(namespace not admitted)";

pub(super) fn services(mesh: &Mesh, gateway: &ResolvedGateway) -> Vec<v1::EgressService> {
    let Some(listener) = gateway.egress_listener() else {
        return Vec::new();
    };
    let policies = listener_policies(mesh, gateway, listener);
    let mut services = Vec::new();
    for target in mesh.egress_targets(&gateway.name) {
        let admitted = listener.admitted_namespaces(mesh, target.name);
        let mut servers = servers(mesh, target);
        // The proxy would get no key for the client certificate.
        servers.tls.take_if(|_| admitted.is_empty());

        // A namespace chooses the `port` of its own ExternalService, so policies see the server's.
        let port = target.port.target();
        let site = PolicySite {
            mesh,
            gateway: &gateway.name,
            port,
        };
        let mut access = site.translate(&policies).unwrap_or_default();
        access.rules.splice(..0, admission_rule(admitted));

        let cluster = port_ref(target);
        let settings = policy(mesh, &cluster);
        let timeout = settings
            .last_connect_timeout
            .unwrap_or(settings.connect_timeout);
        services.push(v1::EgressService {
            name: cluster.to_string(),
            port: u32::from(port),
            host_source: host_source(target) as i32,
            servers: Some(servers),
            connect_timeout: Some(duration(timeout)),
            policy: Some(access),
        });
    }
    services
}

/// Returns the rule that denies the other namespaces, if there are any.
fn admission_rule(admitted: AdmittedNamespaces) -> Option<v1::AuthorizationRule> {
    let mut rule = v1::AuthorizationRule {
        action: Action::Deny as i32,
        policy: NOT_ADMITTED.to_owned(),
        ..Default::default()
    };
    match admitted {
        AdmittedNamespaces::AllExcept(denied) if denied.is_empty() => return None,
        AdmittedNamespaces::AllExcept(denied) => rule.namespaces.extend(denied),
        AdmittedNamespaces::Only(allowed) if allowed.is_empty() => {}
        AdmittedNamespaces::Only(allowed) => {
            rule.conditions = Some(v1::AuthorizationConditions {
                not_namespaces: allowed.into_iter().collect(),
                ..Default::default()
            });
        }
    }
    Some(rule)
}
