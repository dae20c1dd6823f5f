//! The ports of a workload that a connection past its proxy must not reach.

use xds_api::maille::v1::PortProtection;
use xds_api::port_set::PortSet;

use controller_model::{Mesh, Name};
use controller_xds::protection;

/// Returns the ports that are strict or have a security policy.
pub(crate) fn protected_ports(mesh: &Mesh, workload: &Name) -> PortSet {
    select_ports(mesh, workload, |port| {
        port.requires_identity
            || port.denies_by_default
            || port.has_deny_rules
            || port.verifies_tokens
            || port.has_authorizer
    })
}

/// Returns the ports that admit no plaintext client.
pub(crate) fn identified_ports(mesh: &Mesh, workload: &Name) -> PortSet {
    select_ports(mesh, workload, |port| port.requires_identity)
}

fn select_ports(mesh: &Mesh, workload: &Name, is_selected: fn(&PortProtection) -> bool) -> PortSet {
    let ports = protection(mesh, workload).unwrap_or_default().ports;
    let numbers = |selected: bool| -> PortSet {
        let matching = ports.iter().filter(|port| is_selected(port) == selected);
        matching.filter_map(|it| it.port.try_into().ok()).collect()
    };
    // The number 0 stands for all ports that are not named.
    if ports.iter().any(|it| it.port == 0 && is_selected(it)) {
        PortSet::all().without(&numbers(false))
    } else {
        numbers(true)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use controller_model::Command;
    use controller_model::testing::{TestLog, instance};

    #[test]
    fn strict_ports_and_those_of_enforced_policies_are_protected() {
        let exception = "{namespace: default, ports: [8080], mode: Permissive}";
        let strict = format!("{{mtls: {{mode: Strict, overrides: [{exception}]}}}}");
        let deny = "{action: Deny, rules: [{to: [{ports: [81], paths: [/a]}]}]}";
        for (kind, spec, expected) in [
            ("MeshSettings", "{}", ""),
            ("MeshSettings", &strict, "1-8079,8081-65535"),
            ("MeshSettings", "{defaultAuthorization: Deny}", "1-65535"),
            ("AuthorizationPolicy", "{audit: true}", ""),
            ("AuthorizationPolicy", deny, "81"),
        ] {
            let mut log = TestLog::new();
            let register = Command::Register(instance("web-1", 1));
            log.run(register).into_result().unwrap();
            let object = format!(
                "apiVersion: maille.dev/v1alpha1\nkind: {kind}\n\
                 metadata: {{name: default}}\nspec: {spec}\n"
            );
            log.put(&object).into_result().unwrap();
            let ports = protected_ports(log.state.mesh(), &Name::new("default", "web-1"));
            assert_eq!(ports.to_string(), expected, "{spec}");
        }
    }
}
