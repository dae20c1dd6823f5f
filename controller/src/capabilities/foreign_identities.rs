//! Identities of another trust domain in a policy. Nobody who has one gets a connection, so a rule that names them matches nobody: an `Allow` shuts
//! everybody out, and a `Deny` keeps nobody out.

use crate::model::{AnyObject, Mesh};

/// Every identity in a policy that nobody in this mesh can have: path and text.
pub(super) fn named(mesh: &Mesh, object: &AnyObject) -> Vec<(String, String)> {
    let AnyObject::AuthorizationPolicy(policy) = object else {
        return Vec::new();
    };
    let domain = mesh.trust_domain();
    let ours = format!("spiffe://{domain}/");
    let mut found = Vec::new();
    for (rule, one) in policy.spec.rules.iter().enumerate() {
        for (source, from) in one.from.iter().enumerate() {
            for (at, identity) in from.identities.iter().enumerate() {
                if may_match(identity, &ours) {
                    continue;
                }
                let path = format!("spec.rules[{rule}].from[{source}].identities[{at}]");
                let text = format!(
                    "`{identity}` matches no client because this mesh's trust domain is `{domain}`; use {ours}ns/<namespace>/sa/<service account>"
                );
                found.push((path, text));
            }
        }
    }
    found
}

/// Whether an id, or one of those that begin with what stands before a `*`, begins like ours.
fn may_match(identity: &str, ours: &str) -> bool {
    let beginning = identity.strip_suffix('*');
    identity.starts_with(ours) || beginning.is_some_and(|beginning| ours.starts_with(beginning))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::tests::Log;

    #[test]
    fn an_identity_of_another_trust_domain_is_named_where_it_stands() {
        let log = Log::new();
        let check = |identity: &str, expected: &[&str]| {
            let text = format!(
                "apiVersion: maille.dev/v1alpha1\nkind: AuthorizationPolicy\nmetadata: {{name: p}}\nspec: {{rules: [{{}}, {{from: [{{namespaces: [a]}}, {{identities: ['{identity}']}}]}}]}}\n"
            );
            let reading = crate::manifest::read([("p.yaml", text.as_str())]);
            assert!(reading.problems.is_empty(), "{:?}", reading.problems);
            let found = named(log.state.mesh(), &reading.objects[0].object);
            let paths: Vec<&str> = found.iter().map(|(path, _)| path.as_str()).collect();
            assert_eq!(paths, expected, "{identity}");
        };
        let there = ["spec.rules[1].from[1].identities[0]"];
        check("spiffe://mesh.local/ns/a/sa/b", &there);
        check("spiffe://test.mesh.local/*", &there);
        check("spiffe://test.mesh/ns/a/sa/b", &[]);
        check("spiffe://test.mesh/ns/a/*", &[]);
        check("spiffe://test.*", &[]);
        check("*", &[]);
    }
}
