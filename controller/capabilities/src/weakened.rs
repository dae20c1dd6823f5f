//! Detection of a `MeshSettings` that drops a protection. It replaces the stored one, so a manifest
//! that was written for one field resets all others.

use controller_model::kinds::external_service::EgressMode;
use controller_model::kinds::mesh_settings::DefaultAuthorization;
use controller_model::kinds::{MeshSettingsSpec, MtlsMode, MtlsPort};
use controller_model::{AnyObject, Mesh};

/// Returns the field path and a warning for each protection of `before` that an object ends.
pub fn weakened_settings(before: &Mesh, object: &AnyObject) -> Vec<(String, String)> {
    let AnyObject::MeshSettings(new) = object else {
        return Vec::new();
    };
    let warning = |(path, protection): (&str, &str)| {
        let text = format!(
            "this ends {protection}; if that is not intended, apply the earlier value together with your change"
        );
        (path.to_owned(), text)
    };
    let old = before.settings().into_iter();
    let ended = old.flat_map(|old| ended_protections(&old.object.spec, &new.spec));
    let skipped = skipped_step(before, new.spec.mtls.port);
    ended.map(warning).chain(skipped).collect()
}

fn skipped_step(before: &Mesh, new: MtlsPort) -> Option<(String, String)> {
    let old = before.mtls_port();
    let has_proxies = || (before.instances().values()).any(|it| it.instance.mesh_port != 0);
    let text = format!(
        "requests can fail in a change from {old:?} to {new:?}; go through the values between them (docs/guides/network-policies.md)"
    );
    ((old as u8).abs_diff(new as u8) > 1 && has_proxies())
        .then(|| ("spec.mtls.port".to_owned(), text))
}

/// Returns the field path and the description of each protection that only the old settings have.
pub fn ended_protections(
    old: &MeshSettingsSpec,
    new: &MeshSettingsSpec,
) -> Vec<(&'static str, &'static str)> {
    let protections = [old, new].map(|spec| {
        let (mut mtls, mut egress) = (spec.mtls.overrides.iter(), spec.egress.overrides.iter());
        let is_strict = spec.mtls.mode == MtlsMode::Strict;
        let is_closed = spec.egress.mode == EgressMode::Deny;
        [
            ("spec.mtls", "strict mTLS for the mesh", is_strict),
            (
                "spec.mtls",
                "strict mTLS for any workload",
                is_strict || mtls.any(|it| it.mode == MtlsMode::Strict),
            ),
            (
                "spec.mtls.port",
                "the closing of port 4743, which leads past NetworkPolicies and firewalls",
                spec.mtls.port == MtlsPort::Application,
            ),
            (
                "spec.defaultAuthorization",
                "the default denial of requests",
                spec.default_authorization == DefaultAuthorization::Deny,
            ),
            (
                "spec.egress",
                "the denial of egress for the mesh",
                is_closed,
            ),
            (
                "spec.egress",
                "the denial of egress for any namespace",
                is_closed || egress.any(|it| it.mode == EgressMode::Deny),
            ),
        ]
    });
    let [old, new] = protections;
    let ended = old
        .into_iter()
        .zip(new)
        .filter(|(old, new)| old.2 && !new.2);
    let mut ended: Vec<_> = ended.map(|((path, text, _), _)| (path, text)).collect();
    ended.dedup_by(|a, b| a.0 == b.0);
    ended
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use controller_model::testing::{TestLog, instance};
    use controller_model::{Command, Instance};

    #[test]
    fn only_a_protection_that_ends_gets_a_warning() {
        let check = |old: &str, new: &str, expected: &[&str]| {
            let [old, new] = [old, new].map(|spec| {
                format!("{{apiVersion: maille.dev/v1alpha1, kind: MeshSettings, metadata: {{name: default}}, spec: {{{spec}}}}}")
            });
            let mut log = TestLog::new();
            log.put(&old).into_result().unwrap();
            let meshed = Instance {
                mesh_port: 4743,
                ..instance("web", 1)
            };
            log.run(Command::Register(meshed)).into_result().unwrap();
            let parsed = controller_model::manifest::read([("new.yaml", new.as_str())]);
            let found = weakened_settings(log.state.mesh(), &parsed.objects[0].object);
            assert_eq!(Vec::from_iter(found.iter().map(|it| &it.0)), expected);
        };
        let closed = "mtls: {mode: Strict}, defaultAuthorization: Deny";
        let (egress, one) = (
            "egress: {mode: Deny}",
            "mtls: {overrides: [{namespace: a, mode: Strict}]}",
        );
        check(closed, egress, &["spec.mtls", "spec.defaultAuthorization"]);
        check(closed, &format!("{closed}, {egress}"), &[]);
        check(egress, closed, &["spec.egress"]);
        check(one, egress, &["spec.mtls"]);
        check(one, closed, &[]);
        check("mtls: {port: Application}", "", &["spec.mtls.port"; 2]);
        check("", "mtls: {port: PreferMesh}", &[]);
        check("", "mtls: {port: PreferApplication}", &["spec.mtls.port"]);
    }
}
