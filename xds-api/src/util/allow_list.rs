//! Withholds the strings of a document, except in fields that are known to hold no secret. A field
//! that Maille, Kubernetes or Envoy adds later is therefore withheld until it is listed here.
//!
//! A bug report applies the whole list. A proxy's admin port withholds only the parts of requests.

use std::collections::{BTreeSet, HashSet};
use std::sync::LazyLock;

use serde_json::Value;

/// The replacement for a value.
pub const REDACTED: &str = "(redacted)";

/// Fields with names, addresses, times, quantities and enumerations, in lower case and without `_`.
const FIELDS: &str = "
    @type accesslog accessmodes action address addresses addressprefix addresstype admin
    algorithms allowednetworks allowmethods alloworigins alpnprotocols apigroup apigroups
    apiversion apiversions application applicationprotocols appprotocol architecture audiences
    auditedby authority backoff backoffbase backoffmax balancing base cidr cluster clusterip
    clusterips collector component container controller controllers datadir defaultauthorization
    directory discoveryurl dns dnsnames domain domains drop effect egress envoyimage except
    expireafter expiresat failover finalizers finishedat format forwardedfor gateways group health
    healthstatus host hostip hostnames hosts identities identity image imageid initimage ip
    ipfamilies issuer jwksurl kind lastupdated level listen locality log logformat mesh message
    method methods metrics mode mountpath mtls networks notafter nothosts notidentities notmethods
    notnetworks notpaths notports on opaque operatingsystem operations operator osimage outbound
    path paths pathseparatedprefix pathtype peers phase podcidr podcidrs podip policytypes port
    ports protocol proxyimage qosclass reason redirection region resolvers resources retryon
    routedbackends routes scheme scope servernames service serviceaccount services sessionaffinity
    sni socket startedat state statprefix status target targetport topologykey trafficdirection
    trafficdistribution transportprotocol trustdomain trustdomains trustednetworks ttl type unit
    v4 v6 versioninfo virtualips virtualranges warnings workload workloads xds zone";
/// The endings of further such fields.
const SUFFIXES: &str = "
    delay duration interval name namespace namespaces policy time timeout timestamp version";
/// Fields whose whole content is labels, quantities or capabilities.
const SUBTREES: &str = "
    allocatable capabilities capacity hard labels limits matchexpressions matchlabels nodeselector
    requests selector taints tolerations used";
/// Fields that are withheld as a whole, whatever their own fields are called.
const OPAQUE: &str = "
    args binarydata command data options privatekey stringdata username volumeattributes";
/// Parts of the names of fields that describe parts of a request in which credentials travel.
const REQUEST_PARTS: [&str; 5] = ["header", "query", "claim", "cookie", "rewrite"];
/// Annotations that only configure a mesh, by prefix. Others may copy a whole object.
const ANNOTATIONS: &str = "
    config.maille.dev/ maille.dev/inject maille.dev/sidecar maille.dev/hold maille.dev/enrolment-
    maille.dev/redirect maille.dev/rules-lost-at maille.dev/proxy-oom-kill linkerd.io/inject
    config.linkerd.io/skip- config.linkerd.io/opaque-ports kubernetes.io/ingress.class
    config.linkerd.io/default-inbound-policy maille.dev/mtls";
/// Shorter values are too likely to be ordinary words or numbers in a log.
const MIN_SECRET_BYTES: usize = 8;

/// The strings that a filter withholds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Withheld {
    /// Those of all fields that are not listed.
    #[default]
    Unlisted,
    /// Only those in [`REQUEST_PARTS`] and [`OPAQUE`].
    RequestValues,
}

/// Withholds the values of headers, query parameters, claims, cookies and rewrites.
pub fn hide_request_values(document: &mut Value) {
    let mut list = AllowList {
        withheld: Withheld::RequestValues,
        ..AllowList::default()
    };
    list.apply(document);
}

/// Filters documents, and remembers the values that an error message could quote.
#[derive(Debug, Default)]
pub struct AllowList {
    withheld: Withheld,
    request_values: BTreeSet<String>,
    names: HashSet<String>,
}

impl AllowList {
    /// Replaces the withheld values of a document with [`REDACTED`].
    pub fn apply(&mut self, document: &mut Value) {
        self.filter(document, "", "", false);
    }

    /// Returns the withheld values of headers and the like, unless they also name something.
    pub fn secrets(&self) -> impl Iterator<Item = &String> {
        self.request_values
            .iter()
            .filter(|value| !self.names.contains(*value))
    }

    fn filter(&mut self, value: &mut Value, parent: &str, field: &str, in_request: bool) {
        match value {
            Value::Null | Value::Bool(_) => {}
            _ if is_listed(OPAQUE, field) => *value = REDACTED.into(),
            // A hand-written file may have a PIN without quotes.
            Value::Number(_) if in_request => *value = REDACTED.into(),
            Value::Number(_) => {}
            Value::String(text) if text.is_empty() || text == REDACTED => {}
            Value::String(_) if !in_request && self.withheld == Withheld::RequestValues => {}
            Value::String(text) if is_allowed(parent, field, in_request) => {
                if !in_request && matches!(field, "name" | "namespace" | "hostnames" | "hosts") {
                    self.names.insert(text.clone());
                }
            }
            Value::String(text) => {
                let text = std::mem::replace(text, REDACTED.to_owned());
                if in_request && text.len() >= MIN_SECRET_BYTES {
                    self.request_values.insert(text);
                }
            }
            _ if !in_request && is_listed(SUBTREES, field) => {}
            Value::Array(items) => {
                // The items of a list of headers are not maps by header name.
                let field = if field == "headers" { "header" } else { field };
                for item in items {
                    self.filter(item, parent, field, in_request);
                }
            }
            Value::Object(fields) => {
                fields.remove("managedFields");
                for (key, value) in fields {
                    self.filter_entry(value, field, key, in_request);
                }
            }
        }
    }

    fn filter_entry(&mut self, value: &mut Value, parent: &str, key: &str, in_request: bool) {
        match parent {
            "annotations" => {
                if !ANNOTATIONS
                    .split_ascii_whitespace()
                    .any(|it| key.starts_with(it))
                {
                    *value = REDACTED.into();
                }
            }
            // Users choose these keys, so they say nothing about their values.
            "headers" => self.filter(value, parent, "", true),
            _ if key.contains(['/', '.', ':']) => self.filter(value, parent, "", in_request),
            _ => {
                let field = key.replace('_', "").to_ascii_lowercase();
                let is_part = REQUEST_PARTS.iter().any(|part| field.contains(part))
                    && !field.contains("volume")
                    && !field.ends_with("timeout")
                    && !value.is_number();
                self.filter(value, parent, &field, in_request || is_part);
            }
        }
    }
}

fn is_allowed(parent: &str, field: &str, in_request: bool) -> bool {
    static ALLOWED: LazyLock<HashSet<&str>> =
        LazyLock::new(|| FIELDS.split_ascii_whitespace().collect());
    if in_request {
        return matches!(
            field,
            "name" | "type" | "@type" | "key" | "remove" | "header" | "claim" | "hostname"
        ) || (field.starts_with("allow") && field.ends_with("headers"));
    }
    match (parent, field) {
        // These quote an application's output or command.
        ("terminated" | "waiting", "message") => false,
        ("path" | "addresses", "value")
        | ("path" | "match", "prefix" | "segments" | "exact" | "regex") => true,
        _ => {
            ALLOWED.contains(field)
                || SUFFIXES
                    .split_ascii_whitespace()
                    .any(|it| field.ends_with(it))
        }
    }
}

fn is_listed(list: &str, field: &str) -> bool {
    // The search for a substring is much faster, and rejects most fields.
    list.contains(field) && list.split_ascii_whitespace().any(|entry| entry == field)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_listed_fields_keep_their_strings() {
        for mut document in [
            json!({"name": "kept", "newField": "secret", "username": "secret"}),
            json!({"env": [{"name": "kept", "value": "secret"}], "args": ["secret"]}),
            json!({"path": {"value": "kept"}, "headers": [{"name": "kept", "value": "secret"}]}),
            json!({"http": {"headers": {"key": "secret", "name": "secret", "host": "secret"}}}),
            json!({"request_headers_to_add": [{"header": {"key": "kept", "value": "secret"}}]}),
            json!({"requestHeaders": {"set": [["a", "secret"]]}, "rewrite": {"path": "secret"}}),
            json!({"annotations": {"maille.dev/inject": "kept", "name": "secret"}}),
            json!({"data": {"name": "secret"}, "labels": {"app": "kept"}}),
            json!({"terminated": {"reason": "kept", "message": "secret"}}),
            json!({"clusters": {"shop/claims:80": {"service": "kept"}}}),
        ] {
            let expected = document.to_string().matches("kept").count();
            AllowList::default().apply(&mut document);
            let text = document.to_string();
            assert!(!text.contains("secret"), "{text}");
            assert_eq!(text.matches("kept").count(), expected, "{text}");
        }
    }

    #[test]
    fn only_request_values_are_hidden_from_the_admin_port() {
        let route = |value: &str| {
            let set = json!({"set": [{"name": "authorization", "value": value}]});
            json!({"newField": "kept", "requestHeaders": set, "query": [{"test": value}]})
        };
        let mut document = route("secret");
        hide_request_values(&mut document);
        assert_eq!(document, route(REDACTED));
    }

    #[test]
    fn a_header_value_that_names_an_object_is_no_secret() {
        let mut list = AllowList::default();
        let values = ["frontend", "open sesame", "true"];
        list.apply(&mut json!({"name": "frontend", "headers": [{"values": values}]}));
        assert_eq!(list.secrets().collect::<Vec<_>>(), ["open sesame"]);
    }
}
