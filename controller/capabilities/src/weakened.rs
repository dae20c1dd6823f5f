//! Detection of a `MeshSettings` that ends a protection by omitting it. It replaces the stored one,
//! so a manifest that was written for one field resets all others.
//!
//! The admin API and the webhook reject such a write. The state machine and the Kubernetes sync
//! must not, because logs and clusters can already contain one.

mod modes;

use serde_json::{Value, json};
use xds_api::node::HOLD_LABEL;

use controller_model::kinds::mesh_settings::DefaultAuthorization;
use controller_model::kinds::{MeshSettingsSpec, MtlsPort, Object};
use controller_model::{AnyObject, Mesh};
use modes::Modes;

/// A protection that ends because the new settings do not mention it.
#[derive(Debug)]
pub struct OmittedProtection {
    /// The path of the omitted field.
    path: String,
    /// A noun phrase.
    pub protection: String,
    /// How to end the protection on purpose, as an imperative.
    alternative: String,
}

/// Returns the field path and an error for each protection that `new` omits while it sets another
/// field. A write that only removes fields is a rollback, and has no errors.
pub fn rejected_omissions(
    mesh: &Mesh,
    old: &Object<MeshSettingsSpec>,
    new: &Object<MeshSettingsSpec>,
) -> Vec<(String, String)> {
    // Deployment tools change other labels in a rollback too.
    let sets_hold = new.metadata.labels.contains_key(HOLD_LABEL)
        && !old.metadata.labels.contains_key(HOLD_LABEL);
    if !sets_hold && contains(&json!(old.spec), &json!(new.spec)) {
        return Vec::new();
    }
    let error = |omitted: OmittedProtection| {
        let text = format!(
            "omitting this would end {}, because a write replaces all settings; add your change \
             to the current settings, or {}",
            omitted.protection, omitted.alternative
        );
        (omitted.path, text)
    };
    let omitted = omitted_protections(mesh, &old.spec, &new.spec);
    omitted.into_iter().map(error).collect()
}

/// Returns the field path and a warning for each protection of `before` that a rollback ends, and
/// for a change of `mtls.port` that skips a step.
pub fn weakened_settings(before: &Mesh, object: &AnyObject) -> Vec<(String, String)> {
    let AnyObject::MeshSettings(new) = object else {
        return Vec::new();
    };
    let mut warnings = Vec::new();
    if let Some(old) = before.settings() {
        for omitted in omitted_protections(before, &old.object.spec, &new.spec) {
            let text = format!(
                "removing this ends {}; if that is not intended, apply the earlier value",
                omitted.protection
            );
            warnings.push((omitted.path, text));
        }
    }

    let old_port = before.mtls_port();
    let new_port = new.spec.mtls.port.unwrap_or(before.default_mtls_port());
    let has_proxies = || (before.instances().values()).any(|it| it.instance.mesh_port != 0);
    if skips_step(old_port, new_port) && has_proxies() {
        let text = format!(
            "requests can fail in a change from {old_port:?} to {new_port:?}; go through the \
             values between them (docs/guides/network-policies.md)"
        );
        warnings.push(("spec.mtls.port".to_owned(), text));
    }
    warnings
}

/// Returns the protections of `old` that end because `new` omits them.
pub fn omitted_protections(
    mesh: &Mesh,
    old: &MeshSettingsSpec,
    new: &MeshSettingsSpec,
) -> Vec<OmittedProtection> {
    let mut found = Vec::from_iter(Modes::mtls(old).omitted_by(&Modes::mtls(new)));
    if let (Some(port), None) = (old.mtls.port, new.mtls.port) {
        found.extend(omitted_port(port, mesh.default_mtls_port()));
    }
    if old.default_authorization == Some(DefaultAuthorization::Deny)
        && new.default_authorization.is_none()
    {
        found.push(OmittedProtection {
            path: "spec.defaultAuthorization".to_owned(),
            protection: "the default denial of requests".to_owned(),
            alternative: "set it to `Allow`".to_owned(),
        });
    }
    found.extend(Modes::egress(old).omitted_by(&Modes::egress(new)));
    if !old.jwt.allowed_urls.is_empty() && new.jwt.allowed_urls.is_empty() {
        found.push(OmittedProtection {
            path: "spec.jwt.allowedUrls".to_owned(),
            protection: "the restriction of the URLs of JWT keys".to_owned(),
            alternative: "remove the field in a separate write".to_owned(),
        });
    }
    found
}

/// Reports a return to the default that opens the mesh port, or that can fail requests.
fn omitted_port(port: MtlsPort, default: MtlsPort) -> Option<OmittedProtection> {
    if !skips_step(port, default) {
        return None;
    }
    let protection = if port == MtlsPort::Application {
        "the closing of port 4743, which leads past NetworkPolicies and firewalls".to_owned()
    } else {
        format!("the use of `mtls.port: {port:?}`, which your firewalls may need")
    };
    Some(OmittedProtection {
        path: "spec.mtls.port".to_owned(),
        protection,
        alternative: "name the new value".to_owned(),
    })
}

const fn skips_step(old: MtlsPort, new: MtlsPort) -> bool {
    (old as u8).abs_diff(new as u8) > 1
}

/// Returns whether `part` results from `whole` by removing fields and entries of lists.
fn contains(whole: &Value, part: &Value) -> bool {
    match (whole, part) {
        (Value::Object(whole), Value::Object(part)) => part
            .iter()
            .all(|(name, value)| whole.get(name).is_some_and(|it| contains(it, value))),
        (Value::Array(whole), Value::Array(part)) => part.iter().all(|it| whole.contains(it)),
        _ => whole == part,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use controller_model::Command;
    use controller_model::testing::{TestLog, instance};

    const CLOSED: &str = "mtls: {mode: Strict}, defaultAuthorization: Deny";
    const TTL: &str = "dns: {ttl: 9s}";

    fn manifest(labels: &str, spec: &str) -> String {
        format!(
            "{{apiVersion: maille.dev/v1alpha1, kind: MeshSettings, \
             metadata: {{name: default, labels: {{{labels}}}}}, spec: {{{spec}}}}}"
        )
    }

    /// Returns the verdict on replacing the spec `old`, with the paths below `spec`.
    fn verdict(mut log: TestLog, old: &str, new: &str) -> String {
        log.put(&manifest("", old)).into_result().unwrap();
        let registered = log.run(Command::Register(instance("web", 1)));
        registered.into_result().unwrap();
        let parsed = controller_model::manifest::read([("new.yaml", new)]);
        let object = &parsed.objects[0].object;
        let AnyObject::MeshSettings(new) = object else {
            unreachable!()
        };
        let mesh = log.state.mesh();
        let errors = rejected_omissions(mesh, &mesh.settings().unwrap().object, new);
        let warnings = weakened_settings(mesh, object);
        let (verdict, problems) = if !errors.is_empty() {
            ("rejected", errors)
        } else if !warnings.is_empty() {
            ("warned", warnings)
        } else {
            return "accepted".to_owned();
        };
        let paths = problems.iter().map(|(path, _)| path.replace("spec.", " "));
        format!("{verdict}{}", String::from_iter(paths))
    }

    #[track_caller]
    fn check(old: &str, new: &str, expected: &str) {
        assert_eq!(verdict(TestLog::new(), old, &manifest("", new)), expected);
    }

    #[test]
    fn a_write_that_sets_a_field_must_not_omit_a_protection() {
        check(CLOSED, TTL, "rejected mtls.mode defaultAuthorization");
        check(CLOSED, "defaultAuthorization: Allow", "rejected mtls.mode");
        check("egress: {mode: Deny}", CLOSED, "rejected egress.mode");
        let urls = "jwt: {allowedUrls: ['https://a.test/*']}";
        check(urls, TTL, "rejected jwt.allowedUrls");
        check(CLOSED, &format!("{CLOSED}, {TTL}"), "accepted");
        check("defaultAuthorization: Audit", TTL, "accepted");

        let hold = manifest(&format!("{HOLD_LABEL}: 'true'"), "");
        let found = verdict(TestLog::new(), "mtls: {mode: Strict}", &hold);
        assert_eq!(found, "rejected mtls.mode");
    }

    #[test]
    fn the_weaker_value_can_be_named_and_a_rollback_only_warns() {
        let open = "mtls: {mode: Permissive}, defaultAuthorization: Allow";
        check(CLOSED, &format!("{open}, {TTL}"), "accepted");
        check("egress: {mode: Deny}", "egress: {mode: Allow}", "accepted");
        check(CLOSED, "", "warned mtls.mode defaultAuthorization");
        let earlier = "mtls: {mode: Permissive}";
        let later = format!("{earlier}, egress: {{mode: Deny}}");
        check(&later, earlier, "warned egress.mode");
    }

    #[test]
    fn an_override_protects_its_namespace() {
        for (field, closed, open) in [
            ("mtls", "Strict", "Permissive"),
            ("egress", "Deny", "Allow"),
        ] {
            let spec = |entries: &[(&str, &str)]| {
                let entry = |(name, mode): &(&str, &str)| json!({"namespace": name, "mode": mode});
                let entries = Value::from_iter(entries.iter().map(entry));
                format!("{field}: {{overrides: {entries}}}")
            };
            let [bank, shop] = ["bank", "shop"].map(|name| spec(&[(name, closed)]));
            let both = spec(&[("bank", closed), ("shop", closed)]);
            check(&bank, TTL, &format!("rejected {field}.overrides"));
            check(&bank, &shop, &format!("rejected {field}.overrides"));
            check(&both, &shop, &format!("warned {field}.overrides"));
            check(&bank, &both, "accepted");
            check(&bank, &spec(&[("bank", open)]), "accepted");
            check(&bank, &format!("{field}: {{mode: {closed}}}"), "accepted");
        }
    }

    #[test]
    fn only_a_new_override_of_an_equal_or_wider_scope_replaces_a_strict_one() {
        let spec = |entries: &[&str]| {
            let entries = entries
                .iter()
                .map(|it| format!("{{namespace: bank, {it}}}"));
            format!(
                "mtls: {{overrides: [{}]}}",
                Vec::from_iter(entries).join(", ")
            )
        };
        let strict = "mode: Strict";
        let open = "mode: Permissive";
        let strict_port = "ports: [80], mode: Strict";
        let open_port = "ports: [80], mode: Permissive";
        let strict_app = "matchLabels: {app: a}, mode: Strict";
        let rejected = "rejected mtls.overrides";
        for (old, new, expected) in [
            (&[strict][..], &[open_port][..], rejected),
            (&[strict], &[strict_app], rejected),
            (&[open, strict_port], &[open], rejected),
            (&[strict], &[strict, open_port], "accepted"),
            (&[strict_port], &[open_port], "accepted"),
            (&[strict_port], &[open], "accepted"),
            (&[strict_app], &[strict], "accepted"),
        ] {
            check(&spec(old), &format!("{}, {TTL}", spec(new)), expected);
        }
    }

    #[test]
    fn an_omitted_port_returns_to_the_default_of_the_mesh() {
        let port = |name: &str| format!("mtls: {{port: {name}}}");
        check(&port("Application"), TTL, "rejected mtls.port");
        check(&port("PreferMesh"), TTL, "accepted");
        check("", &port("PreferMesh"), "accepted");
        check("", &port("PreferApplication"), "warned mtls.port");
        for (old, expected) in [("Application", "accepted"), ("Mesh", "rejected mtls.port")] {
            let found = verdict(TestLog::founded(), &port(old), &manifest("", TTL));
            assert_eq!(found, expected, "{old}");
        }
    }
}
