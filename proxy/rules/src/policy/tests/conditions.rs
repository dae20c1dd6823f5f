//! Table tests of networks, hosts, headers and negation.

use super::*;
use crate::snapshot::HeaderRule;
use http::{HeaderName, HeaderValue};

/// Whether a rule matches as an allow rule and as a deny rule.
type Outcome = [bool; 2];
const MATCH: Outcome = [true, true];
const NO_MATCH: Outcome = [false, false];
const AMBIGUOUS: Outcome = [false, true];

/// Checks a rule against traffic written as `name=value ...`. Names are headers, except `peer`
/// (`<trust domain>/<namespace>`), `address`, `method`, `path` and `authority`. The empty method
/// stands for an opaque connection.
#[track_caller]
fn check_rule(change: fn(&mut Rule), cases: &[(&str, Outcome)]) {
    for (line, expected) in cases {
        let (mut method, mut path, mut authority) = ("GET", "/", None);
        let (mut peer, mut address) = (None, client(None).address);
        let mut headers = HeaderMap::new();
        for word in line.split_whitespace() {
            match word.split_once('=').unwrap() {
                ("peer", value) => peer = Some(identity(value)),
                ("address", value) => address = value.parse().unwrap(),
                ("method", value) => method = value,
                ("path", value) => path = value,
                ("authority", value) => authority = Some(value),
                (name, value) => {
                    let value = HeaderValue::from_bytes(value.as_bytes()).unwrap();
                    headers.append(name.parse::<HeaderName>().unwrap(), value);
                }
            }
        }
        let peer = peer.as_ref();
        let found = [RuleAction::Allow, RuleAction::Deny].map(|action| {
            let mut tested = rule(action, "demo/tested");
            change(&mut tested);
            let mut port = port(MtlsMode::Permissive, vec![tested]);
            port.exported_to = vec!["other.test".into(), "other.test.org".into()];
            let request = (!method.is_empty()).then(|| RequestAttributes {
                method,
                path: RequestPath::parse(path),
                authority,
                headers: &headers,
                claims: None,
            });
            let verdict = authorize(
                &port,
                ClientAttributes {
                    peer,
                    address,
                    certificate: None,
                },
                request,
            );
            verdict.policy().is_some()
        });
        assert_eq!(found, *expected, "{line}");
    }
}

fn identity(text: &str) -> PeerIdentity {
    let (trust_domain, namespace) = text.split_once('/').unwrap();
    PeerIdentity {
        id: format!("spiffe://{trust_domain}/ns/{namespace}/sa/a").into(),
        namespace: namespace.into(),
        trust_domain: trust_domain.into(),
        is_foreign: trust_domain != "mesh.test",
    }
}

fn role(values: &[&str], not_values: &[&str]) -> Vec<HeaderRule> {
    vec![HeaderRule {
        name: "x-role".into(),
        values: values.iter().copied().map(Pattern::new).collect(),
        not_values: not_values.iter().copied().map(Pattern::new).collect(),
    }]
}

#[test]
fn clients_match_by_trust_domain_exclusion_and_address() {
    check_rule(
        |rule| rule.namespaces = vec!["shop".into()],
        &[
            ("peer=mesh.test/shop", MATCH),
            ("peer=other.test/shop", AMBIGUOUS),
        ],
    );
    check_rule(
        |rule| rule.conditions.not_namespaces = vec!["shop".into()],
        &[
            ("peer=mesh.test/shop", NO_MATCH),
            ("peer=mesh.test/bank method=", MATCH),
            ("peer=other.test/shop", AMBIGUOUS),
            ("", AMBIGUOUS),
        ],
    );
    check_rule(
        |rule| rule.conditions.not_identities = vec![Pattern::new("*")],
        &[("peer=mesh.test/shop", NO_MATCH), ("", AMBIGUOUS)],
    );
    check_rule(
        |rule| {
            rule.conditions.networks = vec!["10.0.0.0/8".parse().unwrap()];
            rule.conditions.not_networks = vec!["10.1.0.0/16".parse().unwrap()];
        },
        &[
            ("address=10.0.0.1 method=", MATCH),
            ("address=::ffff:10.0.0.1", MATCH),
            ("address=10.0.0.1 peer=other.test/shop", AMBIGUOUS),
            ("address=::ffff:10.1.0.1", NO_MATCH),
            ("address=::1 x-forwarded-for=10.0.0.1", NO_MATCH),
        ],
    );
}

#[test]
fn a_foreign_client_needs_an_export_and_a_rule_that_names_its_domain_or_nobody() {
    check_rule(
        |_| (),
        &[
            ("peer=other.test/shop", MATCH),
            ("peer=unlisted.test/shop", NO_MATCH),
        ],
    );
    check_rule(
        |rule| rule.identities = vec![Pattern::new("spiffe://other.test/*")],
        &[
            ("peer=other.test/shop", MATCH),
            ("peer=other.test.org/shop", NO_MATCH),
        ],
    );
    check_rule(
        |rule| rule.identities = ["*", "spiffe://other.test*"].map(Pattern::new).into(),
        &[
            ("peer=mesh.test/shop", MATCH),
            ("peer=other.test/shop", AMBIGUOUS),
            ("peer=other.test.org/shop", AMBIGUOUS),
        ],
    );
}

#[test]
fn negated_methods_and_paths_fail_closed() {
    check_rule(
        |rule| rule.conditions.not_methods = vec!["PUT".into()],
        &[
            ("", MATCH),
            ("method=PUT", NO_MATCH),
            ("method=put", AMBIGUOUS),
            ("method=CONNECT", AMBIGUOUS),
            ("method=", AMBIGUOUS),
        ],
    );
    check_rule(
        |rule| rule.conditions.not_paths = vec![Pattern::new("/a/*")],
        &[
            ("path=/b", MATCH),
            ("path=/a/b", NO_MATCH),
            // Express does not decode a path before it routes.
            ("path=/%61/b", AMBIGUOUS),
            ("path=/A/b", AMBIGUOUS),
            ("path=/a/../b", AMBIGUOUS),
            ("path=/b/../a/c", AMBIGUOUS),
            ("path=/b/..;/a/c", AMBIGUOUS),
            ("path=//b/a/c", AMBIGUOUS),
            ("method=CONNECT path=", AMBIGUOUS),
            ("method=", AMBIGUOUS),
        ],
    );
}

#[test]
fn hosts_ignore_case_port_and_trailing_dot() {
    check_rule(
        |rule| {
            rule.conditions.hosts = vec!["*.example".into()];
            rule.conditions.not_hosts = vec!["admin.example".into()];
        },
        &[
            ("host=a.b.Example.:80", MATCH),
            ("authority=a.example host=A.example:80", MATCH),
            ("host=example", NO_MATCH),
            ("host=[::1]:80", NO_MATCH),
            ("authority=ADMIN.example.:80", NO_MATCH),
            ("", AMBIGUOUS),
            ("authority=a.example host=admin.example", AMBIGUOUS),
            ("host=a.example host=admin.example", AMBIGUOUS),
            ("host=admin.example..", AMBIGUOUS),
            ("host=admin.example:80@a.example", AMBIGUOUS),
            ("host=a.example connection=Host", AMBIGUOUS),
            ("host=a.example method=CONNECT", AMBIGUOUS),
        ],
    );
}

#[test]
fn repeated_and_respelled_headers_fail_closed() {
    check_rule(
        |rule| rule.conditions.headers = role(&["ops", "dev*"], &[]),
        &[
            ("X-Role=ops", MATCH),
            ("x-role=dev-1", MATCH),
            ("x-role=ops-1", NO_MATCH),
            ("x-role=a x-role=b", NO_MATCH),
            ("", NO_MATCH),
            ("x-role=OPS", AMBIGUOUS),
            ("x-role=a x-role=ops", AMBIGUOUS),
            ("x-role=dev,a", AMBIGUOUS),
            ("x-role=ops x_role=a", AMBIGUOUS),
            ("x-role=ops connection=close,X-Role", AMBIGUOUS),
            ("x-role=é", AMBIGUOUS),
            ("method=", AMBIGUOUS),
        ],
    );
    check_rule(
        |rule| rule.conditions.headers = role(&[], &["*"]),
        &[
            ("", MATCH),
            ("x-role=a x-role=b", NO_MATCH),
            ("x_role=a", AMBIGUOUS),
        ],
    );
}
