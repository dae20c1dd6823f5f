//! `TLSRoute` and `TCPRoute` as a whole.

use super::{Subject, http_route::check_backends, parents};
use crate::model::kinds::{TcpRouteSpec, TlsRouteSpec, http_route::Rule, tcp_route::TcpRule};

pub(super) fn tcp_route(spec: &TcpRouteSpec, namespace: &str, subject: &mut Subject<'_>) {
    parents::check(&spec.parent_refs, namespace, subject);
    check_rules(&spec.rules, subject);
}

pub(super) fn tls_route(spec: &TlsRouteSpec, namespace: &str, subject: &mut Subject<'_>) {
    parents::check(&spec.parent_refs, namespace, subject);
    let names = spec.hostnames.iter().enumerate();
    subject.no_twice(
        names.map(|(index, name)| (format!("spec.hostnames[{index}]"), name)),
        "name",
    );
    check_rules(&spec.rules, subject);
}

fn check_rules(rules: &[TcpRule], subject: &mut Subject<'_>) {
    if rules.len() > 1 {
        let message = "only one rule is allowed, because the first rule matches every connection; use one rule with several backends";
        subject.error("spec.rules[1]", message);
    }
    for (index, rule) in rules.iter().enumerate() {
        let rule = Rule {
            backend_refs: rule.backend_refs.clone(),
            ..Rule::default()
        };
        let at = format!("spec.rules[{index}]");
        check_backends(&rule, &at, "its connections are rejected", subject);
    }
}
