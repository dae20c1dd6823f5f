//! The findings about mesh-wide policies.

use controller_model::kinds::Action;
use controller_model::{Kind, ObjectKey};

use crate::change::Change;
use crate::finding::{Code, Finding};

/// Finds the `Deny` policies that enter audit mode, or that a namespace loses through its labels.
pub(crate) fn find(change: &Change<'_>) -> Vec<Finding> {
    let (before, after) = (change.before, change.after);
    let mut findings = Vec::new();
    for key in &change.affected.objects {
        let (old, new) = (before.mesh_wide_policy(key), after.mesh_wide_policy(key));
        if old.is_some_and(|it| it.action == Action::Deny && !it.audit)
            && new.is_some_and(|it| it.audit)
        {
            let text = "the policy is no longer enforced, so the requests that it rejected now pass; to try a stricter version, audit it as a second policy";
            findings.push(Finding::new(Code::Opened, key, text.to_owned()));
        }
    }
    let changed = change.affected.objects.iter();
    for namespace in changed.filter(|key| key.kind() == Kind::Namespace) {
        let name = &namespace.name.name;
        // A new namespace had no protection to lose.
        if before.stored(namespace).is_none() && before.is_k8s_namespace(name) {
            continue;
        }
        for (policy, spec) in after.mesh_wide_policies() {
            if spec.action == Action::Deny
                && !spec.audit
                && before.selects_namespace(spec, name)
                && !after.selects_namespace(spec, name)
            {
                let policy = ObjectKey::new(Kind::AuthorizationPolicy, policy.clone());
                let text = format!(
                    "{policy} no longer selects the namespace {name}, so it denies nothing there; restore the namespace's labels if it must"
                );
                findings.push(Finding::new(Code::Detached, namespace, text));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use controller_model::manifest::read;
    use controller_model::testing::{TestLog, instance};
    use controller_model::{Command, Protocol};

    /// Returns the texts of the findings about a write.
    fn write(log: &mut TestLog, yaml: &str) -> String {
        let before = log.state.mesh().clone();
        log.put(yaml).into_result().unwrap();
        let written = Vec::from_iter(read([("", yaml)]).objects.into_iter().map(|it| it.object));
        let findings = crate::review(&before, log.state.mesh(), &written).findings;
        Vec::from_iter(findings.into_iter().map(|finding| finding.text)).join("\n")
    }

    fn deny(fields: &str) -> String {
        format!(
            "{{apiVersion: maille.dev/v1alpha1, kind: AuthorizationPolicy, \
             metadata: {{name: no-admin, namespace: maille-system}}, \
             spec: {{action: Deny, rules: [{{to: [{{methods: [DELETE]}}]}}], {fields}}}}}"
        )
    }

    fn namespace(tier: &str) -> String {
        format!(
            "{{apiVersion: v1, kind: Namespace, metadata: {{name: default, labels: {{tier: {tier}}}}}}}"
        )
    }

    #[test]
    fn a_policy_that_selects_nothing_closes_a_database_or_loses_a_namespace_is_reported() {
        let mut log = TestLog::new();
        log.run(Command::Register(instance("web-1", 1)));
        let by_tier = deny("namespaceSelector: {matchLabels: {tier: prod}}");
        assert!(write(&mut log, &deny("")).contains("add `namespaceSelector: {}`"));
        assert!(write(&mut log, &by_tier).contains("selects no workloads"));
        assert_eq!(write(&mut log, &namespace("prod")), "");
        assert_eq!(write(&mut log, &by_tier), "");

        let mut database = instance("db-1", 1);
        database.ports[0].port = 5432;
        database.ports[0].protocol = Protocol::Tcp as i32;
        log.run(Command::Register(database));
        assert!(write(&mut log, &by_tier).contains("add `notPorts: [5432]`"));
        assert!(
            write(&mut log, &namespace("dev")).contains("no longer selects the namespace default")
        );
    }

    #[test]
    fn a_deny_that_closes_plaintext_or_enters_audit_mode_is_reported_once() {
        let mut log = TestLog::new();
        log.run(Command::Register(instance("web-1", 1)));
        let of_sandbox = |fields: &str| {
            deny(fields).replace(
                "to: [{methods: [DELETE]}]",
                "from: [{namespaces: [sandbox]}]",
            )
        };
        let enforced = of_sandbox("namespaceSelector: {}");
        assert!(write(&mut log, &enforced).contains("plaintext clients are denied too"));
        assert_eq!(write(&mut log, &enforced.replace("sandbox", "test")), "");
        let audited = of_sandbox("namespaceSelector: {}, audit: true");
        assert!(write(&mut log, &audited).contains("no longer enforced"));
    }
}
