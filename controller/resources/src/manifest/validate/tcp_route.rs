//! Cross-field validation of `TCPRoute`.

use super::{ObjectValidator, items, route::check_backends};
use crate::kinds::{
    TcpRouteSpec,
    route::{http::Rule, tcp::TcpRule},
};

pub(super) fn check(spec: &TcpRouteSpec, validator: &mut ObjectValidator<'_>) {
    check_rules(&spec.rules, validator);
}

pub(super) fn check_rules(rules: &[TcpRule], validator: &mut ObjectValidator<'_>) {
    if rules.len() > 1 {
        let message = "only one rule is allowed, because the first rule matches every connection; use one rule with several backends";
        validator.error("spec.rules[1]", message);
    }
    for (at, rule) in items("spec", "rules", rules) {
        let rule = Rule {
            backend_refs: rule.backend_refs.clone(),
            ..Rule::default()
        };
        check_backends(&rule, &at, "its connections are rejected", validator);
    }
}
