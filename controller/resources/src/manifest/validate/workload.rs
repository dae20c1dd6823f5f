//! Cross-field validation of `Workload`.

use super::{ObjectValidator, items};
use crate::kinds::workload::{PLAINTEXT_FALLBACK_LABEL, split_scope_entry};
use crate::kinds::{Object, WorkloadSpec};

pub(super) fn check(workload: &Object<WorkloadSpec>, validator: &mut ObjectValidator<'_>) {
    let fallback = workload.metadata.labels.get(PLAINTEXT_FALLBACK_LABEL);
    if fallback.is_some_and(|value| value.parse::<bool>().is_err()) {
        let message = format!("`{PLAINTEXT_FALLBACK_LABEL}` must be \"true\" or \"false\"");
        validator.error("metadata.labels", message);
    }
    let spec = &workload.spec;
    if spec.group {
        check_group(spec, validator);
    }
    let ports = || items("spec", "ports", &spec.ports);
    validator.reject_duplicates(ports().map(|(at, port)| (at + ".port", port.port)), "port");
    let names = ports().map(|(at, port)| (at + ".name", &port.name));
    validator.reject_duplicates(names.filter(|(_, name)| !name.is_empty()), "port name");
    let addresses = || items("spec", "addresses", &spec.addresses);
    validator.reject_duplicates(addresses(), "address");
    let upstreams = || items("spec", "upstreams", &spec.upstreams);
    let listeners = || upstreams().map(|(at, upstream)| (at + ".listen", upstream.listen));
    validator.reject_duplicates(listeners(), "address");
    for (at, listen) in listeners().filter(|(_, listen)| !listen.ip().is_loopback()) {
        let message = format!(
            "{listen} is reachable from other hosts, which could then send requests with this workload's identity; listen on 127.0.0.1 or [::1] unless this is intended"
        );
        validator.warning(at, message);
    }
    for (at, entry) in items("spec", "scope", &spec.scope) {
        if let Err(message) = split_scope_entry(entry) {
            validator.error(at, message);
        }
    }
    for (at, address) in addresses() {
        if address.is_unspecified() || address.is_multicast() {
            let message = format!(
                "{address} is not a unicast address; use the address at which other hosts reach this workload"
            );
            validator.error(at, message);
        }
    }
}

fn check_group(spec: &WorkloadSpec, validator: &mut ObjectValidator<'_>) {
    if spec.service_account.is_none() {
        let message = "is required with `group`; name the service account of the join token";
        validator.error("spec.serviceAccount", message);
    }
    let admission = WorkloadSpec {
        group: true,
        service_account: spec.service_account.clone(),
        ..WorkloadSpec::default()
    };
    if *spec != admission {
        let message =
            "a group has only `serviceAccount`; set other fields in the Workload of each host";
        validator.error("spec.group", message);
    }
}
