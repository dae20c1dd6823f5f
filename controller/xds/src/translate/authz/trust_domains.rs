//! Rewrites `trustDomains`, and the names of the mesh's own trust domain, as identity patterns,
//! which every client can enforce.

use controller_model::Mesh;
use std::borrow::Cow;

use controller_model::kinds::authorization_policy::Source;

/// Returns a source that matches the mesh's workloads under every name of its trust domain.
pub(super) fn with_all_names<'a>(mesh: &Mesh, source: &'a Source) -> Cow<'a, Source> {
    if mesh.added_domains().is_empty() {
        return Cow::Borrowed(source);
    }
    let mut source = source.clone();
    for list in [&mut source.identities, &mut source.not_identities] {
        let patterns = list.iter().flat_map(|it| mesh.equivalent_identities(it));
        *list = patterns.collect();
    }
    let domains = &mut source.trust_domains;
    if domains.iter().any(|name| mesh.is_local_domain(name)) {
        domains.retain(|name| !mesh.is_local_domain(name));
        domains.extend(mesh.local_domains().map(str::to_owned));
    }
    Cow::Owned(source)
}

/// Returns an equivalent source without `trustDomains`, or `None` if it can match no client.
pub(super) fn resolve(source: &Source) -> Option<Cow<'_, Source>> {
    if source.trust_domains.is_empty() {
        return Some(Cow::Borrowed(source));
    }
    let domains = || source.trust_domains.iter();
    let in_namespaces = |namespaces: &[String]| -> Vec<String> {
        let pairs = domains().flat_map(|domain| namespaces.iter().map(move |it| (domain, it)));
        let patterns = pairs.map(|(domain, name)| format!("spiffe://{domain}/ns/{name}/*"));
        patterns.collect()
    };
    let mut identities = in_namespaces(&source.namespaces);
    if identities.is_empty() {
        identities.extend(domains().map(|domain| format!("spiffe://{domain}/*")));
    }
    if !source.identities.is_empty() {
        let listed = source.identities.iter();
        let both = listed.flat_map(|a| identities.iter().filter_map(move |b| narrower(a, b)));
        identities = both.map(str::to_owned).collect();
    }
    let mut not_identities = source.not_identities.clone();
    not_identities.extend(in_namespaces(&source.not_namespaces));
    (!identities.is_empty()).then(|| {
        Cow::Owned(Source {
            identities,
            not_identities,
            trust_domains: Vec::new(),
            namespaces: Vec::new(),
            not_namespaces: Vec::new(),
            ..source.clone()
        })
    })
}

/// Returns the intersection of two patterns. Each is exact or a prefix, so it is one of them.
fn narrower<'a>(first: &'a str, second: &'a str) -> Option<&'a str> {
    let covers = |wide: &str, narrow: &str| {
        let prefix = wide.strip_suffix('*');
        prefix.map_or(wide == narrow, |prefix| narrow.starts_with(prefix))
    };
    let pairs = [(first, second), (second, first)].into_iter();
    let mut covered = pairs.filter(|(wide, narrow)| covers(wide, narrow));
    covered.next().map(|(_, narrow)| narrow)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    #[track_caller]
    fn check(mut source: Value, expected: &Value) {
        source["trustDomains"] = json!(["east"]);
        let source: Source = serde_json::from_value(source).unwrap();
        assert_eq!(json!(resolve(&source)), *expected);
    }

    #[test]
    fn all_conditions_refer_to_the_listed_domains() {
        check(json!({}), &json!({"identities": ["spiffe://east/*"]}));
        check(
            json!({"namespaces": ["a"], "identities": ["*"]}),
            &json!({"identities": ["spiffe://east/ns/a/*"]}),
        );
        check(
            json!({"notNamespaces": ["a"]}),
            &json!({"identities": ["spiffe://east/*"], "notIdentities": ["spiffe://east/ns/a/*"]}),
        );
        check(
            json!({"identities": ["spiffe://east/ns/a/sa/b", "spiffe://west/*"]}),
            &json!({"identities": ["spiffe://east/ns/a/sa/b"]}),
        );
        check(json!({"identities": ["spiffe://west/*"]}), &Value::Null);
    }
}
