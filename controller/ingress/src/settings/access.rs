//! Allow-lists, deny-lists, basic authentication and rate limits.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde_json::{Value, json};

use crate::annotations::{ALLOW_LISTS, Annotations};
use crate::context::{Context, Reference};
use crate::syntax::qualified_name;

/// ingress-nginx's default for `limit-burst-multiplier`.
const BURST_MULTIPLIER: u32 = 5;

/// A policy that each route of an Ingress gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AccessPolicy {
    pub(crate) kind: &'static str,
    /// The end of its name, which differs between policies of one kind.
    pub(crate) suffix: &'static str,
    /// The `spec` without its `targetRef`.
    pub(crate) spec: Value,
}

impl AccessPolicy {
    pub(super) fn deny_all() -> Self {
        Self {
            kind: "AuthorizationPolicy",
            suffix: "-deny-all",
            spec: json!({"action": "Deny", "rules": [{}]}),
        }
    }

    pub(crate) fn authenticates(&self) -> bool {
        matches!(self.kind, "BasicAuthPolicy" | "ExternalAuthPolicy")
    }

    pub(crate) fn is_external(&self) -> bool {
        self.kind == "ExternalAuthPolicy"
    }

    pub(crate) fn restricts(&self) -> bool {
        self.kind != "RateLimitPolicy"
    }
}

pub(super) fn read(
    reader: &mut Annotations<'_>,
    namespace: &str,
    context: &Context<'_>,
) -> Vec<AccessPolicy> {
    let mut policies = Vec::new();
    // ingress-nginx reads the older name only if the newer one is absent.
    let [older, allowed] = ALLOW_LISTS.map(|name| reader.strict(name, networks));
    let denied = reader.strict("denylist-source-range", networks);
    for (action, suffix, list) in [
        ("Allow", "-allow", allowed.or(older)),
        ("Deny", "-deny", denied),
    ] {
        policies.extend(list.map(|networks| AccessPolicy {
            kind: "AuthorizationPolicy",
            suffix,
            spec: json!({"action": action, "rules": [{"from": [{"networks": networks}]}]}),
        }));
    }
    policies.extend(basic_auth(reader, namespace, context));
    let multiplier = reader.number("limit-burst-multiplier");
    let multiplier = multiplier.filter(|it| *it > 0).unwrap_or(BURST_MULTIPLIER);
    for (name, suffix, unit) in [
        ("limit-rps", "-rps", "Second"),
        ("limit-rpm", "-rpm", "Minute"),
    ] {
        if let Some(requests) = reader.number(name).filter(|it| *it > 0) {
            // nginx's burst is in addition to the request that the rate allows.
            let burst = requests.saturating_mul(multiplier).saturating_add(1);
            let limit =
                json!({"key": "Address", "requests": requests, "unit": unit, "burst": burst});
            let message = "excess requests get 429 instead of 503";
            reader.findings.note(name, message);
            policies.push(AccessPolicy {
                kind: "RateLimitPolicy",
                suffix,
                spec: json!({"perKey": [limit]}),
            });
        }
    }
    policies
}

/// Refuses `satisfy: any` if it would make a difference.
pub(super) fn check_satisfy(reader: &mut Annotations<'_>, policies: &[AccessPolicy]) {
    let count = policies.iter().filter(|it| it.restricts()).count();
    if reader.text("satisfy").is_some_and(|it| it != "all") && count > 1 {
        let message = "a request must pass all policies; give each kind of client its own host";
        reader.findings.refuse("satisfy", message);
    }
}

fn basic_auth(
    reader: &mut Annotations<'_>,
    namespace: &str,
    context: &Context<'_>,
) -> Option<AccessPolicy> {
    let kind = reader.text("auth-type")?;
    let (secret, format) = (reader.text("auth-secret"), reader.text("auth-secret-type"));
    let realm = reader.text("auth-realm");
    let (subject, message) = match secret.and_then(|text| qualified_name(text, namespace)) {
        _ if kind != "basic" => ("auth-type", "only `basic` is supported"),
        _ if format.is_some_and(|it| it != "auth-file") => (
            "auth-secret-type",
            "only `auth-file` is supported; store an htpasswd file under the key `auth`",
        ),
        None => ("auth-secret", "name a Secret, as NAME or NAMESPACE/NAME"),
        Some((theirs, name)) => {
            let reference = Reference {
                from: ("BasicAuthPolicy", namespace),
                to: ("Secret", theirs, name),
            };
            context
                .check_grant(reference, "auth-secret", reader.findings)
                .then_some(())?;
            let mut spec = json!({"secretRef": {"name": name}});
            if theirs != namespace {
                spec["secretRef"]["namespace"] = json!(theirs);
            }
            if let Some(realm) = realm {
                spec["realm"] = json!(realm);
            }
            return Some(AccessPolicy {
                kind: "BasicAuthPolicy",
                suffix: "",
                spec,
            });
        }
    };
    reader.findings.refuse(subject, message);
    None
}

fn networks(text: &str) -> Result<Vec<String>, String> {
    let parse = |item: &str| {
        network(item)
            .ok_or_else(|| format!("`{item}` is not an address or a CIDR such as 10.0.0.0/8"))
    };
    text.trim_end_matches(',')
        .split(',')
        .map(str::trim)
        .map(parse)
        .collect()
}

/// Returns an address or a network as a CIDR without host bits.
fn network(text: &str) -> Option<String> {
    let (address, length) = match text.split_once('/') {
        Some((address, length)) => (address, Some(length.parse::<u32>().ok()?)),
        None => (text, None),
    };
    let address: IpAddr = address.parse().ok()?;
    let bits = if address.is_ipv4() { 32 } else { 128 };
    let length = length.unwrap_or(bits);
    let mask = u128::MAX
        .checked_shl(bits.checked_sub(length)?)
        .unwrap_or(0);
    let address: IpAddr = match address {
        IpAddr::V4(address) => Ipv4Addr::from_bits(address.to_bits() & mask as u32).into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & mask).into(),
    };
    Some(format!("{address}/{length}"))
}
