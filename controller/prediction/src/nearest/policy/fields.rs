//! Checks the fields of an authorization rule one by one. Each becomes a native rule of its own, so
//! that the proxy's code decides whether the traffic meets it.

use std::sync::Arc;

use proxy_rules::snapshot::{ClaimRule, HeaderRule, Pattern, Rule, RuleAction, RuleConditions};
use xds_api::runtime::path::encode_non_ascii;

use super::traffic::Traffic;
use crate::cause::Cause;
use crate::nearest::{Actual, Comparison};
use controller_model::kinds::authorization_policy::{AuthorizationRule, Operation, Source};

/// Checks each entry of a rule's `from`, and each of its `to`.
pub(super) fn check_rule<'a>(
    traffic: &'a Traffic<'a>,
    action: RuleAction,
    cause: &Cause,
    rule: &AuthorizationRule,
) -> [Vec<Entry>; 2] {
    let checker = |field: String| Checker {
        traffic,
        action,
        cause: cause.at(&field),
        entry: Entry::default(),
    };
    let (from, to) = (rule.from.iter().enumerate(), rule.to.iter().enumerate());
    let from = from.map(|(index, it)| checker(format!("from[{index}]")).check_source(it));
    let to = to.map(|(index, it)| checker(format!("to[{index}]")).check_operation(it));
    [from.collect(), to.collect()]
}

/// The fields of one entry of `from` or `to`.
#[derive(Default)]
pub(super) struct Entry {
    pub(super) met: Vec<Comparison>,
    pub(super) unmet: Vec<Comparison>,
}

/// The check of one [`Entry`].
struct Checker<'a> {
    traffic: &'a Traffic<'a>,
    action: RuleAction,
    cause: Cause,
    entry: Entry,
}

impl Checker<'_> {
    fn check_source(mut self, source: &Source) -> Entry {
        let traffic = self.traffic;
        let identities = |list: &[String]| {
            let equivalent = list.iter().map(|it| traffic.mesh.equivalent_identities(it));
            patterns(&equivalent.collect::<Vec<_>>().concat())
        };
        let networks = |list: &[String]| list.iter().filter_map(|it| parse_network(it)).collect();
        let identity = traffic.identity();
        let namespace = traffic.peer_value("the client's namespace is", |it| &it.namespace);
        let address = traffic.address();
        self.check_trust_domains(source);
        self.check("identities", &source.identities, &identity, |rule, list| {
            rule.identities = identities(list);
        });
        self.check(
            "notIdentities",
            &source.not_identities,
            &identity,
            |rule, list| {
                rule.conditions.not_identities = identities(list);
            },
        );
        self.check(
            "namespaces",
            &source.namespaces,
            &namespace,
            |rule, list| {
                rule.namespaces = shared(list);
            },
        );
        self.check(
            "notNamespaces",
            &source.not_namespaces,
            &namespace,
            |rule, list| {
                rule.conditions.not_namespaces = shared(list);
            },
        );
        self.check("networks", &source.networks, &address, |rule, list| {
            rule.conditions.networks = networks(list);
        });
        self.check(
            "notNetworks",
            &source.not_networks,
            &address,
            |rule, list| {
                rule.conditions.not_networks = networks(list);
            },
        );
        for (index, claim) in source.claims.iter().enumerate() {
            let actual = traffic.claim(&claim.name);
            let condition = |values: &[String], not_values: &[String]| ClaimRule {
                name: claim.name.as_str().into(),
                values: shared(values),
                not_values: shared(not_values),
            };
            let field = format!("claims[{index}].values");
            self.check(&field, &claim.values, &actual, |rule, list| {
                rule.conditions.claims.push(condition(list, &[]));
            });
            let field = format!("claims[{index}].notValues");
            self.check(&field, &claim.not_values, &actual, |rule, list| {
                rule.conditions.claims.push(condition(&[], list));
            });
        }
        if source.client_certificate.is_some() && !traffic.unknowns.certificate {
            let text = "needs a client certificate; the listener asks for none".to_owned();
            let cause = self.cause.at("clientCertificate");
            self.add(false, Comparison::described(cause, text));
        }
        self.entry
    }

    fn check_trust_domains(&mut self, source: &Source) {
        let (traffic, domains) = (self.traffic, &source.trust_domains);
        let is_met = match traffic.client.peer {
            None if domains.is_empty() => return,
            None => false,
            Some(peer) if domains.is_empty() => {
                // A source allows a client of a peered mesh only if it names that mesh.
                let prefix = format!("spiffe://{}/", peer.trust_domain);
                let is_named = source.identities.iter().any(|it| it.starts_with(&prefix));
                let is_for_everyone = *source
                    == Source {
                        claims: source.claims.clone(),
                        ..Source::default()
                    };
                let is_allow = self.action == RuleAction::Allow;
                if !peer.is_foreign || !is_allow || is_named || is_for_everyone {
                    return;
                }
                false
            }
            Some(peer) => domains.iter().any(|domain| {
                *domain == *peer.trust_domain
                    || (!peer.is_foreign && traffic.mesh.is_local_domain(domain))
            }),
        };
        let actual = traffic.peer_value("the client's trust domain is", |it| &it.trust_domain);
        let cause = self.cause.at("trustDomains");
        self.add(is_met, Comparison::new(cause, domains, &actual));
    }

    fn check_operation(mut self, to: &Operation) -> Entry {
        let traffic = self.traffic;
        for (field, ports, must_contain) in [
            ("ports", &to.ports, true),
            ("notPorts", &to.not_ports, false),
        ] {
            if !ports.is_empty() {
                let comparison = Comparison::new(self.cause.at(field), ports, &traffic.arrival());
                self.add(ports.contains(&traffic.port) == must_contain, comparison);
            }
        }
        let method = traffic.request(|head| Actual::new("the method is", &head.method));
        let path = traffic.request(|head| Actual::new("the path is", head.uri.path()));
        let host = traffic.host();
        self.check("methods", &to.methods, &method, |rule, list| {
            rule.methods = shared(list);
        });
        self.check("notMethods", &to.not_methods, &method, |rule, list| {
            rule.conditions.not_methods = shared(list);
        });
        self.check("paths", &to.paths, &path, |rule, list| {
            rule.paths = path_patterns(list);
        });
        self.check("notPaths", &to.not_paths, &path, |rule, list| {
            rule.conditions.not_paths = path_patterns(list);
        });
        self.check("hosts", &to.hosts, &host, |rule, list| {
            rule.conditions.hosts = shared(list);
        });
        self.check("notHosts", &to.not_hosts, &host, |rule, list| {
            rule.conditions.not_hosts = shared(list);
        });
        self.check_headers(to);
        if self.action == RuleAction::Deny && traffic.head.is_none() && to.ports.is_empty() {
            let comparison = Comparison::new(self.cause.at("ports"), &to.ports, &traffic.arrival());
            self.add(true, comparison);
        }
        self.entry
    }

    fn check_headers(&mut self, to: &Operation) {
        for (index, header) in to.headers.iter().enumerate() {
            let name = header.name.to_ascii_lowercase();
            let actual = self.traffic.request(|head| Actual::header(head, &name));
            for (field, listed, values, not_values) in [
                (
                    "values",
                    &header.values,
                    patterns(&header.values),
                    Vec::new(),
                ),
                (
                    "notValues",
                    &header.not_values,
                    Vec::new(),
                    patterns(&header.not_values),
                ),
            ] {
                if listed.is_empty() {
                    continue;
                }
                let mut rule = self.empty_rule();
                rule.conditions.headers.push(HeaderRule {
                    name: name.as_str().into(),
                    values,
                    not_values,
                });
                let cause = self.cause.at(&format!("headers[{index}].{field}"));
                let comparison = Comparison::header(cause, &name, listed, &actual);
                self.add(self.traffic.may_match(&rule), comparison);
            }
        }
    }

    /// Checks a list, unless it is empty. `set` puts the list into a native rule.
    fn check(
        &mut self,
        field: &str,
        listed: &[String],
        actual: &Actual,
        set: impl FnOnce(&mut Rule, &[String]),
    ) {
        if listed.is_empty() {
            return;
        }
        let mut rule = self.empty_rule();
        set(&mut rule, listed);
        let comparison = Comparison::new(self.cause.at(field), listed, actual);
        self.add(self.traffic.may_match(&rule), comparison);
    }

    fn add(&mut self, is_met: bool, comparison: Comparison) {
        if is_met {
            self.entry.met.push(comparison);
        } else {
            self.entry.unmet.push(comparison);
        }
    }

    fn empty_rule(&self) -> Rule {
        Rule {
            action: self.action,
            policy: Arc::default(),
            identities: Vec::new(),
            namespaces: Vec::new(),
            methods: Vec::new(),
            paths: Vec::new(),
            conditions: RuleConditions::default(),
        }
    }
}

fn shared(list: &[String]) -> Vec<Arc<str>> {
    list.iter().map(|it| it.as_str().into()).collect()
}

fn patterns(list: &[String]) -> Vec<Pattern> {
    list.iter().map(|it| Pattern::new(it)).collect()
}

/// Returns the patterns for paths, also in the encoding in which clients send them.
fn path_patterns(paths: &[String]) -> Vec<Pattern> {
    let encoded = paths.iter().map(|it| Pattern::new(&encode_non_ascii(it)));
    encoded.chain(patterns(paths)).collect()
}

/// Parses a network, or a single address.
fn parse_network(text: &str) -> Option<ipnet::IpNet> {
    let address = || text.parse::<std::net::IpAddr>().ok().map(Into::into);
    text.parse().ok().or_else(address)
}
