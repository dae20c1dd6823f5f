//! Tests of networks, hosts, headers and negation, with a model of Envoy's RBAC filter.

use std::net::IpAddr;

use ipnet::IpNet;
use xds_api::envoy::config::rbac::v3::permission::Rule;
use xds_api::envoy::config::rbac::v3::principal::Identifier;
use xds_api::envoy::config::rbac::v3::{Permission, Policy, Principal};
use xds_api::envoy::config::route::v3::header_matcher::HeaderMatchSpecifier;
use xds_api::envoy::r#type::matcher::v3::path_matcher;

use super::paths::matches;
use super::*;

/// A request's headers, and its client under the keys `peer` and `address`.
type Attributes<'a> = BTreeMap<&'a str, &'a str>;

fn permits(permission: &Permission, request: &Attributes<'_>) -> bool {
    match permission.rule.as_ref().unwrap() {
        Rule::Any(_) => true,
        Rule::AndRules(set) => set.rules.iter().all(|item| permits(item, request)),
        Rule::OrRules(set) => set.rules.iter().any(|item| permits(item, request)),
        Rule::NotRule(inner) => !permits(inner, request),
        // No request has a verified token.
        Rule::SourcedMetadata(_) => false,
        Rule::UrlPath(path) => {
            let path_matcher::Rule::Path(text) = path.rule.as_ref().unwrap();
            matches(text, request[":path"])
        }
        Rule::Header(header) => {
            request.get(header.name.as_str()).is_some_and(|value| {
                match header.header_match_specifier.as_ref().unwrap() {
                    HeaderMatchSpecifier::PresentMatch(present) => *present,
                    HeaderMatchSpecifier::StringMatch(text) => matches(text, value),
                    HeaderMatchSpecifier::RangeMatch(_) => unreachable!("no rule has a range"),
                }
            })
        }
    }
}

fn identifies(principal: &Principal, request: &Attributes<'_>) -> bool {
    match principal.identifier.as_ref().unwrap() {
        Identifier::Any(_) => true,
        Identifier::AndIds(set) => set.ids.iter().all(|item| identifies(item, request)),
        Identifier::OrIds(set) => set.ids.iter().any(|item| identifies(item, request)),
        Identifier::NotId(inner) => !identifies(inner, request),
        Identifier::Authenticated(peer) => {
            let name = peer.principal_name.as_ref().unwrap();
            request.get("peer").is_some_and(|id| matches(name, id))
        }
        Identifier::DirectRemoteIp(range) => {
            let length = range.prefix_len.as_ref().unwrap().value;
            let network: IpNet = format!("{}/{length}", range.address_prefix)
                .parse()
                .unwrap();
            network.contains(&request["address"].parse::<IpAddr>().unwrap())
        }
    }
}

fn mesh_with(spec: &str) -> TestLog {
    let mut log = without_policies();
    log.put(&policy(spec)).into_result().unwrap();
    log
}

/// Checks which requests a rule matches as `Allow` and as `Deny`. A request is `name=value ...`.
#[track_caller]
fn check(rule: &str, cases: &[(&str, [bool; 2])]) {
    let actions = [("Allow", "http/allow"), ("Deny", "http/deny")];
    let filters = actions.map(|(action, variant)| {
        let log = mesh_with(&format!("{{action: {action}, rules: [{{{rule}}}]}}"));
        let [enforced, _] = policy_rules(&log, variant);
        enforced.unwrap()
    });
    for (line, expected) in cases {
        let mut request = Attributes::from([(":method", "GET"), (":path", "/")]);
        request.extend(
            line.split_whitespace()
                .map(|word| word.split_once('=').unwrap()),
        );
        let applies = |policy: &Policy| {
            permits(&policy.permissions[0], &request) && identifies(&policy.principals[0], &request)
        };
        let found = filters
            .each_ref()
            .map(|filter| filter.policies.values().any(applies));
        assert_eq!(found, *expected, "{rule}: {line}");
    }
}

const MATCH: [bool; 2] = [true, true];
const NO_MATCH: [bool; 2] = [false, false];
const AMBIGUOUS: [bool; 2] = [false, true];

#[test]
fn ambiguous_requests_match_only_deny_rules() {
    check(
        "from: [{networks: [10.0.0.0/8], notNetworks: [10.1.0.0/16]}]",
        &[
            ("address=10.0.0.1", MATCH),
            ("address=10.1.0.1", NO_MATCH),
            ("address=::1", NO_MATCH),
        ],
    );
    check(
        "from: [{notNamespaces: [guests]}]",
        &[
            ("peer=spiffe://test.mesh/ns/shop/sa/a", MATCH),
            ("peer=spiffe://test.mesh/ns/guests/sa/a", NO_MATCH),
            ("", AMBIGUOUS),
        ],
    );
    check(
        "to: [{notMethods: [PUT], notPaths: ['/a/*']}]",
        &[
            ("", MATCH),
            (":method=PUT", NO_MATCH),
            (":method=put", AMBIGUOUS),
            (":path=/a/b", NO_MATCH),
            (":path=/A/b", AMBIGUOUS),
            (":path=/a/..%2Fb", AMBIGUOUS),
            (":path=/b/..;/a/c", AMBIGUOUS),
        ],
    );
    check(
        "to: [{hosts: ['*.example'], notHosts: [admin.example]}]",
        &[
            (":authority=a.b.Example.:80", MATCH),
            (":authority=example", NO_MATCH),
            (":authority=[::1]:80", NO_MATCH),
            (":authority=ADMIN.example.:80", NO_MATCH),
            (":authority=a.example,admin.example", AMBIGUOUS),
            (":authority=admin.example..", AMBIGUOUS),
        ],
    );
    check(
        "to: [{headers: [{name: X-Role, values: [ops, 'dev*']}]}]",
        &[
            ("x-role=ops", MATCH),
            ("x-role=dev-1", MATCH),
            ("x-role=ops-1", NO_MATCH),
            ("", NO_MATCH),
            ("x-role=OPS", AMBIGUOUS),
            ("x-role=a,ops,b", AMBIGUOUS),
            ("x-role=dev,a", AMBIGUOUS),
            ("x-role=ops x_role=a", AMBIGUOUS),
            ("x-role=é", AMBIGUOUS),
        ],
    );
    check(
        "to: [{headers: [{name: x-role, notValues: ['*']}]}]",
        &[
            ("", MATCH),
            ("x-role=a,b", NO_MATCH),
            ("x_role=a", AMBIGUOUS),
        ],
    );
}

#[test]
fn a_value_that_grants_access_has_a_condition_against_repeated_headers() {
    // `expected` says for each RBAC policy whether it has a CEL condition.
    let check = |action: &str, list: &str, expected: &[bool]| {
        let rule = format!("to: [{{headers: [{{name: a, {list}}}]}}]");
        let log = mesh_with(&format!("{{action: {action}, rules: [{{{rule}}}]}}"));
        let [enforced, _] = policy_rules(&log, &format!("http/{}", action.to_lowercase()));
        let policies = enforced.unwrap().policies.into_values();
        let found: Vec<bool> = policies.map(|item| item.condition.is_some()).collect();
        assert_eq!(found, expected, "{action} {list}");
    };
    check("Allow", "values: [b]", &[true]);
    check("Allow", "values: ['*']", &[false]);
    check("Allow", "notValues: [b]", &[false]);
    check("Deny", "values: [b]", &[false]);
    check("Deny", "notValues: [b]", &[false, true]);
}

#[test]
fn the_handshake_of_an_opaque_port_applies_negation_and_fails_closed_for_networks() {
    let check = |spec: &str, expected: [bool; 3], allows_plaintext: bool| {
        let log = mesh_with(spec);
        let secret: Secret = decode_resource(&log, TypeUrl::Secret, "callers/shop/web-4:8080");
        let Some(secret::Type::ValidationContext(context)) = secret.r#type else {
            panic!("{spec}: no validation context")
        };
        let found = ["shop/sa/a", "shop/sa/ab", "guests/sa/a"].map(|name| {
            let id = format!("spiffe://test.mesh/ns/{name}");
            let mut names = context.match_typed_subject_alt_names.iter();
            names.any(|san| matches(san.matcher.as_ref().unwrap(), &id))
        });
        assert_eq!(found, expected, "{spec}");
        let workload = controller_model::Name::new("shop", "web-4");
        let found =
            super::super::allowed_peers::allows_plaintext(log.state.mesh(), &workload, 8080);
        assert_eq!(found, allows_plaintext, "{spec}");
    };
    let from = |action: &str, source: &str| {
        format!("{{action: {action}, rules: [{{from: [{{{source}}}]}}]}}")
    };
    let not_a = "namespaces: [shop], notIdentities: ['spiffe://test.mesh/ns/shop/sa/a']";
    check(&from("Allow", not_a), [false, true, false], false);
    check(&from("Deny", not_a), [true, false, true], false);
    check(
        &from("Allow", "notNamespaces: [shop]"),
        [false, false, true],
        false,
    );
    check(
        &from("Deny", "notNamespaces: [shop]"),
        [true, true, false],
        false,
    );
    check(&from("Allow", "networks: [10.0.0.0/8]"), [false; 3], false);
    check(&from("Deny", "networks: [10.0.0.0/8]"), [false; 3], false);
}
