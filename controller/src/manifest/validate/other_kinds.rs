//! Cross-field validation of `Service`, `Workload`, `AuthorizationPolicy` and `MeshSettings`.

use super::{ObjectValidator, traffic_policy};
use crate::model::kinds::{
    Action, AuthorizationPolicySpec, Duration, MeshSettingsSpec, ServiceSpec, WorkloadSpec,
    mesh_settings::VipRange,
};

/// The allowed leaf lifetimes. A shorter one would flood the log. A longer one would be capped by
/// its issuer, which is valid for 72 h and renewed after 24 h.
const LEAF_LIFETIME: (Duration, Duration) =
    (Duration::from_secs(600), Duration::from_secs(48 * 3600));
/// With a longer TTL, clients would take too long to see a changed address.
const MAX_DNS_TTL: Duration = Duration::from_secs(3600);

pub(super) fn service(spec: &ServiceSpec, validator: &mut ObjectValidator<'_>) {
    let ports = || spec.ports.iter().enumerate();
    validator.reject_duplicates(
        ports().map(|(index, port)| (format!("spec.ports[{index}].port"), port.port)),
        "port",
    );
    let names = ports().filter(|(_, port)| !port.name.is_empty());
    validator.reject_duplicates(
        names.map(|(index, port)| (format!("spec.ports[{index}].name"), &port.name)),
        "port name",
    );
    if spec.ports.len() > 1 {
        for (index, _) in ports().filter(|(_, port)| port.name.is_empty()) {
            validator.error(
                format!("spec.ports[{index}]"),
                "each port needs a name when a Service has several ports; add `name`",
            );
        }
    }
    if spec.selector.is_empty() {
        validator.warning(
            "spec",
            "there is no selector, so this Service has no endpoints",
        );
    }
}

pub(super) fn workload(spec: &WorkloadSpec, validator: &mut ObjectValidator<'_>) {
    let ports = || spec.ports.iter().enumerate();
    validator.reject_duplicates(
        ports().map(|(index, port)| (format!("spec.ports[{index}].port"), port.port)),
        "port",
    );
    let names = ports().filter(|(_, port)| !port.name.is_empty());
    validator.reject_duplicates(
        names.map(|(index, port)| (format!("spec.ports[{index}].name"), &port.name)),
        "port name",
    );
    let addresses = spec.addresses.iter().enumerate();
    validator.reject_duplicates(
        addresses.map(|(index, address)| (format!("spec.addresses[{index}]"), address)),
        "address",
    );
    let upstreams = || spec.upstreams.iter().enumerate();
    validator.reject_duplicates(
        upstreams()
            .map(|(index, upstream)| (format!("spec.upstreams[{index}].listen"), upstream.listen)),
        "address",
    );
    for (index, upstream) in upstreams() {
        if !upstream.listen.ip().is_loopback() {
            let message = format!(
                "{} is reachable from other hosts, which could then send requests with this workload's identity; listen on 127.0.0.1 or [::1] unless this is intended",
                upstream.listen
            );
            validator.warning(format!("spec.upstreams[{index}].listen"), message);
        }
    }
    for (index, address) in spec.addresses.iter().enumerate() {
        if address.is_unspecified() || address.is_multicast() {
            let message = format!(
                "{address} is not a unicast address; use the address at which other hosts reach this workload"
            );
            validator.error(format!("spec.addresses[{index}]"), message);
        }
    }
}

pub(super) fn authorization_policy(
    spec: &AuthorizationPolicySpec,
    validator: &mut ObjectValidator<'_>,
) {
    if spec.selector.is_some() && spec.target_ref.is_some() {
        validator.error(
            "spec.targetRef",
            "`selector` and `targetRef` are mutually exclusive; remove one",
        );
    }
    if spec
        .selector
        .as_ref()
        .is_some_and(|selector| selector.match_labels.is_empty())
    {
        let message = "an empty selector matches nothing; add a label, or remove `selector` to select the whole namespace";
        validator.error("spec.selector.matchLabels", message);
    }
    match (spec.action, spec.rules.is_empty()) {
        (Action::Deny, true) => {
            validator.error("spec", "a Deny policy without rules denies nothing; add a rule (`{}` matches everything), or delete the policy");
        }
        (Action::Allow, true) if !spec.audit => {
            validator.warning(
                "spec",
                "an Allow policy without rules allows no traffic to the workloads that it selects",
            );
        }
        _ => {}
    }
    for (index, rule) in spec.rules.iter().enumerate() {
        for (position, source) in rule.from.iter().enumerate() {
            if source.identities.is_empty() && source.namespaces.is_empty() {
                let message = "an empty source would match every client; specify identities or namespaces, or remove `from`";
                validator.error(format!("spec.rules[{index}].from[{position}]"), message);
            }
        }
        for (position, operation) in rule.to.iter().enumerate() {
            if operation.ports.is_empty()
                && operation.methods.is_empty()
                && operation.paths.is_empty()
            {
                let message = "an empty operation would match everything; specify ports, methods or paths, or remove `to`";
                validator.error(format!("spec.rules[{index}].to[{position}]"), message);
            }
        }
    }
}

pub(super) fn mesh_settings(spec: &MeshSettingsSpec, validator: &mut ObjectValidator<'_>) {
    vip_range(&spec.vip_range, validator);
    let overrides = spec.mtls.overrides.iter().enumerate();
    let scopes = overrides.map(|(index, item)| {
        let mut ports = item.ports.clone();
        ports.sort_unstable();
        (
            format!("spec.mtls.overrides[{index}]"),
            (&item.namespace, &item.match_labels, ports),
        )
    });
    validator.reject_duplicates(scopes, "override");
    let overrides = spec.access_log.overrides.iter().enumerate();
    let scopes = overrides.map(|(index, item)| {
        (
            format!("spec.accessLog.overrides[{index}]"),
            (&item.namespace, &item.match_labels),
        )
    });
    validator.reject_duplicates(scopes, "override");
    if let Some(lifetime) = spec.identity.leaf_lifetime
        && !(LEAF_LIFETIME.0..=LEAF_LIFETIME.1).contains(&lifetime)
    {
        let message = format!("{lifetime} is out of range; use 10m to 48h");
        validator.error("spec.identity.leafLifetime", message);
    }
    if let Some(ttl) = spec.dns.ttl
        && ttl > MAX_DNS_TTL
    {
        validator.error(
            "spec.dns.ttl",
            format!("{ttl} is out of range; use at most 1h"),
        );
    }
    let defaults = &spec.defaults;
    traffic_policy::balancer(defaults.balancer.as_ref(), "spec.defaults", validator);
    traffic_policy::retries(
        defaults.retries.as_ref(),
        defaults.timeout,
        "spec.defaults",
        validator,
    );
    traffic_policy::ejection(defaults.ejection.as_ref(), "spec.defaults", validator);
    traffic_policy::connect_timeout(defaults.connect_timeout, "spec.defaults", validator);
}

fn vip_range(range: &VipRange, validator: &mut ObjectValidator<'_>) {
    if let Some(v4) = range.v4 {
        let usable =
            !v4.addr().is_loopback() && !v4.addr().is_multicast() && !v4.addr().is_unspecified();
        if !usable || v4.prefix_len() > 24 || v4.prefix_len() < 4 {
            let message = format!(
                "{v4} cannot be used for virtual IPs; choose an unused range from /4 to /24, for example 240.0.0.0/4"
            );
            validator.error("spec.vipRange.v4", message);
        }
    }
    if let Some(v6) = range.v6 {
        let usable =
            !v6.addr().is_loopback() && !v6.addr().is_multicast() && !v6.addr().is_unspecified();
        if !usable || v6.prefix_len() > 112 || v6.prefix_len() < 8 {
            let message = format!(
                "{v6} cannot be used for virtual IPs; choose an unused range from /8 to /112, for example a /64 within fd00::/8"
            );
            validator.error("spec.vipRange.v6", message);
        }
    }
}
