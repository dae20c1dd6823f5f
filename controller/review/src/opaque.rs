//! Finds the opaque ports, such as a database's, that a `Deny` rule for requests closes.
//!
//! Such a rule matches every opaque connection, which may carry the requests that it denies.
//! Declaring a port as TCP does not rule that out, so the port stays closed, and the write warns.

use std::collections::BTreeSet;

use controller_capabilities::servers::{Server, ServerCache};
use controller_capabilities::{opaque_ports, runs_without_proxy};
use controller_model::kinds::authorization_policy::{AuthorizationRule, Operation};
use controller_model::kinds::{Action, AuthorizationPolicySpec};
use controller_model::policies::server_policy::{ServerPolicy, ServerSpec};
use controller_model::{AnyObject, Mesh, Name};

/// The ports that count as opaque unless they are declared: SSH, mail, LDAP, TLS, and common
/// databases and brokers. A warning for every undeclared port would mostly name HTTP servers.
const WELL_KNOWN_PORTS: [u16; 21] = [
    22, 25, 389, 443, 587, 636, 1433, 1521, 1883, 2181, 3306, 4222, 5432, 5671, 5672, 6379, 8443,
    9042, 9092, 11211, 27017,
];

/// Returns the field path and a warning for a written policy that closes an opaque port, or for a
/// Service or a `Workload` that declares one.
pub(crate) fn warning(
    mesh: &Mesh,
    servers: &ServerCache<'_>,
    object: &AnyObject,
) -> Option<(String, String)> {
    let key = object.key();
    let describe_server = |server: &Server<'_>| {
        let mut policies = server.policies();
        let policy = policies.find(|policy| closes(policy, Some(server.port)))?;
        let text = describe(policy, server.port, &key.to_string());
        Some(("spec.ports".to_owned(), text))
    };
    match object {
        AnyObject::AuthorizationPolicy(policy) if policy.spec.is_mesh_wide() => {
            for_mesh_wide_policy(mesh, &key.name, &policy.spec)
        }
        AnyObject::AuthorizationPolicy(_) => for_policy(mesh, &mesh.server_policy(&key)?),
        _ if !mesh.has_server_policies(&key.name.namespace) => None,
        AnyObject::Service(service) => service.spec.ports.iter().find_map(|port| {
            let servers = servers.get(&(key.name.clone(), port.port));
            servers.iter().find_map(|server| {
                // This comes first, because a protocol may depend on all Services of the workload.
                let warning = describe_server(server)?;
                let is_opaque = match port.app_protocol {
                    Some(protocol) => !protocol.is_http(),
                    None => is_presumed_opaque(mesh, server.workload.as_ref(), server.port),
                };
                (is_opaque && server.has_sidecar && !server.is_gateway(mesh)).then_some(warning)
            })
        }),
        AnyObject::Workload(_) => opaque_servers(mesh, &key.name)
            .iter()
            .find_map(describe_server),
        _ => None,
    }
}

fn for_policy(mesh: &Mesh, policy: &ServerPolicy<'_>) -> Option<(String, String)> {
    if !closes(policy, None) {
        return None;
    }
    let mut replica_sets = BTreeSet::new();
    for workload in mesh.workloads_under(policy) {
        let traits = (
            mesh.merged_labels(&workload),
            mesh.declared_ports(&workload),
        );
        if !replica_sets.insert(traits) {
            continue;
        }
        for server in opaque_servers(mesh, &workload) {
            if server.enforces(policy) && closes(policy, Some(server.port)) {
                let text = describe(policy, server.port, &format!("workload {workload}"));
                return Some(("spec.rules".to_owned(), text));
            }
        }
    }
    None
}

fn for_mesh_wide_policy(
    mesh: &Mesh,
    name: &Name,
    spec: &AuthorizationPolicySpec,
) -> Option<(String, String)> {
    let policy = ServerPolicy {
        name,
        spec: ServerSpec::Authorization(spec),
    };
    if !closes(&policy, None) {
        return None;
    }
    mesh.workloads_under_mesh_wide(spec)
        .iter()
        .find_map(|workload| {
            let mut ports = opaque_servers(mesh, workload)
                .into_iter()
                .map(|server| server.port);
            let port = ports.find(|port| closes(&policy, Some(*port)))?;
            let text = describe(&policy, port, &format!("workload {workload}"));
            Some(("spec.rules".to_owned(), text))
        })
}

/// Returns the opaque ports that a workload's sidecar serves.
fn opaque_servers<'a>(mesh: &'a Mesh, workload: &Name) -> Vec<Server<'a>> {
    if runs_without_proxy(mesh, workload) {
        return Vec::new();
    }
    let ports = opaque_ports(mesh, workload).into_iter();
    let declared = ports.filter_map(|port| u16::try_from(port).ok());
    let undeclared = mesh.undeclared_ports(workload).into_iter();
    let presumed = undeclared.filter(|port| WELL_KNOWN_PORTS.contains(port));
    let servers = declared
        .chain(presumed)
        .map(|port| Server::new(mesh, workload, port));
    servers.filter(|server| !server.is_gateway(mesh)).collect()
}

/// Returns whether a port is well known and undeclared. `None` stands for a future workload.
fn is_presumed_opaque(mesh: &Mesh, workload: Option<&Name>, port: u16) -> bool {
    WELL_KNOWN_PORTS.contains(&port)
        && workload.is_none_or(|name| mesh.undeclared_ports(name).contains(&port))
}

/// Returns whether a policy denies opaque connections to a port by a rule for requests. `None`
/// stands for a port that it does not exclude.
fn closes(policy: &ServerPolicy<'_>, port: Option<u16>) -> bool {
    let ServerSpec::Authorization(spec) = policy.spec else {
        return false;
    };
    // A policy that lists its ports is meant for them.
    let lists_ports = !spec.ports.is_empty() || policy.target().is_some_and(|it| it.port.is_some());
    if spec.action != Action::Deny || lists_ports {
        return false;
    }
    spec.rules.iter().any(|rule| rule_closes(rule, port))
}

fn rule_closes(rule: &AuthorizationRule, port: Option<u16>) -> bool {
    // Only a request has a token.
    let has_claims = rule.from.iter().any(|source| !source.claims.is_empty());
    if rule.to.is_empty() {
        return has_claims;
    }
    let covers_unnamed_port = |to: &&Operation| to.ports.is_empty() && to.includes_port(port);
    let mut covering = rule.to.iter().filter(covers_unnamed_port);
    covering.any(|to| has_claims || has_request_condition(to))
}

/// Returns whether an operation has a condition on anything but ports.
fn has_request_condition(operation: &Operation) -> bool {
    let only_ports = Operation {
        ports: operation.ports.clone(),
        not_ports: operation.not_ports.clone(),
        ..Operation::default()
    };
    *operation != only_ports
}

fn describe(policy: &ServerPolicy<'_>, port: u16, owner: &str) -> String {
    format!(
        "port {port} of {owner} is not declared as HTTP, so a rule of {} for requests denies its \
         whole connections; add `notPorts: [{port}]` to the rule's `to`, or list the HTTP ports in \
         `ports`",
        policy.key()
    )
}

#[cfg(test)]
mod tests {
    use crate::Code;
    use crate::detachment::tests::object;
    use crate::tests::{allow, check};
    use controller_model::Kind;

    const CLOSED: [(Code, &str); 1] = [(Code::Closed, "add `notPorts: [5432]`")];

    fn database(app: &str) -> String {
        let spec = format!("selector: {{app: {app}}}, ports: [{{port: 5432, appProtocol: tcp}}]");
        object(Kind::Service, "db", &spec)
    }

    fn deny(operation: &str) -> String {
        allow(&[&format!("action: Deny, rules: [{{to: [{{{operation}}}]}}]")])
    }

    #[test]
    fn the_later_of_a_rule_for_paths_and_an_opaque_port_gets_a_warning() {
        let policy = deny("paths: [/admin]");
        check(&[&database("green")], &policy, &CLOSED);
        check(&[&policy], &database("later"), &CLOSED);
        let host = object(
            Kind::Workload,
            "db",
            "ports: [{port: 5432, appProtocol: tcp}]",
        );
        check(&[&policy], &host, &CLOSED);
    }

    #[test]
    fn an_undeclared_port_gets_a_warning_if_it_is_well_known() {
        let policy = deny("paths: [/admin]");
        let undeclared = database("green").replace(", appProtocol: tcp", "");
        for (service, expected) in [
            (undeclared.clone(), &CLOSED[..]),
            (undeclared.replace("5432", "3000"), &[]),
            (database("green").replace("tcp", "http"), &[]),
        ] {
            check(&[&service], &policy, expected);
            check(&[&policy], &service.replace("green", "later"), expected);
        }
    }

    #[test]
    fn a_rule_that_leaves_the_port_open_or_names_it_gets_none() {
        for policy in [
            deny("paths: [/admin], notPorts: [5432]"),
            deny("paths: [/admin], ports: [8080]"),
            deny("ports: [5432]"),
            deny("paths: [/admin]").replace("action", "audit: true, action"),
            deny("paths: [/admin]").replace("action", "targetRef: {name: web}, action"),
        ] {
            check(&[&database("green")], &policy, &[]);
            check(&[&policy], &database("later"), &[]);
        }
    }
}
