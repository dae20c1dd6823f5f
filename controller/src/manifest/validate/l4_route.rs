//! Cross-field validation of `TLSRoute` and `TCPRoute`.

use super::{ObjectValidator, http_route::check_backends, parents};
use crate::model::kinds::{TcpRouteSpec, TlsRouteSpec, http_route::Rule, tcp_route::TcpRule};

pub(super) fn tcp_route(spec: &TcpRouteSpec, namespace: &str, validator: &mut ObjectValidator<'_>) {
    parents::check(&spec.parent_refs, namespace, validator);
    check_rules(&spec.rules, validator);
}

pub(super) fn tls_route(spec: &TlsRouteSpec, namespace: &str, validator: &mut ObjectValidator<'_>) {
    parents::check(&spec.parent_refs, namespace, validator);
    let names = spec.hostnames.iter().enumerate();
    validator.reject_duplicates(
        names.map(|(index, name)| (format!("spec.hostnames[{index}]"), name)),
        "name",
    );
    check_rules(&spec.rules, validator);
}

fn check_rules(rules: &[TcpRule], validator: &mut ObjectValidator<'_>) {
    if rules.len() > 1 {
        let message = "only one rule is allowed, because the first rule matches every connection; use one rule with several backends";
        validator.error("spec.rules[1]", message);
    }
    for (index, rule) in rules.iter().enumerate() {
        let rule = Rule {
            backend_refs: rule.backend_refs.clone(),
            ..Rule::default()
        };
        let at = format!("spec.rules[{index}]");
        check_backends(&rule, &at, "its connections are rejected", validator);
    }
}
