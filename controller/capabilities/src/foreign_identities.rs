//! Detection of identities from an unpeered trust domain in a policy. Such clients cannot connect,
//! so a rule that names them never matches: an `Allow` rejects all clients, and a `Deny` none.

use controller_model::kinds::fields::validator::items;
use controller_model::kinds::policy_target::TargetKind;
use controller_model::{AnyObject, Mesh};

/// Returns the field path and a warning for each identity that cannot exist in this mesh.
pub(super) fn find(mesh: &Mesh, object: &AnyObject) -> Vec<(String, String)> {
    let AnyObject::AuthorizationPolicy(policy) = object else {
        return Vec::new();
    };
    let domain = mesh.trust_domain();
    let prefix = format!("spiffe://{domain}/");
    let peered = mesh.peered_meshes().into_iter();
    let known = peered
        .map(|it| it.spec.trust_domain.as_str())
        .chain(mesh.local_domains());
    let prefixes: Vec<String> = known.map(|name| format!("spiffe://{name}/")).collect();
    let target = policy.spec.target_ref.as_ref();
    let is_at_gateway = target.is_some_and(|target| target.kind != TargetKind::Service);
    let others = if mesh.peered_meshes().is_empty() {
        ""
    } else {
        ", or a trust domain from `maille peering list`"
    };
    let mut found = Vec::new();
    for (rule_index, rule) in policy.spec.rules.iter().enumerate() {
        for (source_index, from) in rule.from.iter().enumerate() {
            let at = format!("spec.rules[{rule_index}].from[{source_index}]");
            if is_at_gateway && !from.trust_domains.is_empty() {
                let text = "matches no client, because a gateway sees no mesh identity, not even at a peering listener; use `networks`, or target the Service";
                found.push((format!("{at}.trustDomains"), text.to_owned()));
            }
            let in_domains = |identity: &str| {
                let mut domains = from.trust_domains.iter();
                let forms = mesh.equivalent_identities(identity);
                domains.any(|domain| {
                    forms
                        .iter()
                        .any(|it| may_match(it, &format!("spiffe://{domain}/")))
                })
            };
            for (path, identity) in items(&at, "identities", &from.identities) {
                if !from.trust_domains.is_empty() && !in_domains(identity) {
                    let text = format!(
                        "`{identity}` matches no client because it is in none of the `trustDomains`; use a separate source for it"
                    );
                    found.push((path, text));
                }
            }
            for (path, name) in items(&at, "trustDomains", &from.trust_domains) {
                if !mesh.is_local_domain(name) && mesh.peered_domain(name).is_none() {
                    let text = format!(
                        "`{name}` matches no client because no Peering has this trust domain; see `maille peering list`"
                    );
                    found.push((path, text));
                }
            }
            let listed = items(&at, "identities", &from.identities);
            for (path, identity) in listed.chain(items(&at, "notIdentities", &from.not_identities))
            {
                if prefixes.iter().any(|prefix| may_match(identity, prefix)) {
                    continue;
                }
                let text = format!(
                    "`{identity}` matches no client because this mesh's trust domain is `{domain}`; use {prefix}ns/<namespace>/sa/<service account>{others}"
                );
                found.push((path, text));
            }
        }
    }
    found
}

/// Whether an identity, or a pattern that ends in `*`, can match this mesh's SPIFFE id prefix.
fn may_match(identity: &str, prefix: &str) -> bool {
    let stem = identity.strip_suffix('*');
    identity.starts_with(prefix) || stem.is_some_and(|stem| prefix.starts_with(stem))
}

#[cfg(test)]
mod tests {
    use super::*;
    use controller_model::testing::TestLog;

    #[test]
    fn foreign_identity_is_reported_with_its_field_path() {
        let log = TestLog::new();
        let check = |identity: &str, expected: &[&str]| {
            let text = format!(
                "apiVersion: maille.dev/v1alpha1\nkind: AuthorizationPolicy\nmetadata: {{name: p}}\nspec: {{rules: [{{}}, {{from: [{{namespaces: [a]}}, {{identities: ['{identity}']}}]}}]}}\n"
            );
            let parsed = controller_model::manifest::read([("p.yaml", text.as_str())]);
            assert!(parsed.problems.is_empty(), "{:?}", parsed.problems);
            let found = find(log.state.mesh(), &parsed.objects[0].object);
            let paths: Vec<&str> = found.iter().map(|(path, _)| path.as_str()).collect();
            assert_eq!(paths, expected, "{identity}");
        };
        let expected_paths = ["spec.rules[1].from[1].identities[0]"];
        check("spiffe://mesh.local/ns/a/sa/b", &expected_paths);
        check("spiffe://test.mesh.local/*", &expected_paths);
        check("spiffe://test.mesh/ns/a/sa/b", &[]);
        check("spiffe://test.mesh/ns/a/*", &[]);
        check("spiffe://test.*", &[]);
        check("*", &[]);
    }
}
