#![allow(clippy::unwrap_used)]

mod authorization;
mod call_sets;
mod defaults;
mod egress;
mod routes;

use controller_ingress::Severity;
use serde_json::Value;

use super::*;
use crate::testing;

const WEB: &str = "podSelector: {matchLabels: {app: web}}, port: http";
const WEB_SCOPE: &str = "selector: {matchLabels: {app: web}}, ports: [http]";
const DENY_ALL: &str = "action: Deny, rules: [{}]";

/// Returns a document. `name` may continue with other fields of the metadata.
fn object(kind: &str, name: &str, spec: &str) -> String {
    let version = match kind {
        "Namespace" | "Pod" => "v1",
        "Deployment" => "apps/v1",
        "MeshSettings" => "maille.dev/v1alpha1",
        "GRPCRoute" | "TLSRoute" | "TCPRoute" => "gateway.networking.k8s.io/v1",
        _ => "policy.linkerd.io/v1beta3",
    };
    format!(
        "---\napiVersion: {version}\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {{{spec}}}\n"
    )
}

fn config(values: &str) -> String {
    format!(
        "---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: linkerd-config, namespace: l5d}}\n\
        data: {{values: '{values}'}}\n"
    )
}

/// Returns the Server `web`, with more fields.
fn server(fields: &str) -> String {
    object("Server", "web", &format!("{WEB}, {fields}"))
}

fn reference(kind: &str, name: &str) -> String {
    let group = match kind {
        "Namespace" | "ServiceAccount" => "core",
        "GRPCRoute" => "gateway.networking.k8s.io",
        _ => "policy.linkerd.io",
    };
    format!("{{group: {group}, kind: {kind}, name: {name}}}")
}

/// Returns the AuthorizationPolicy `for-<target>`.
fn policy(kind: &str, target: &str, required: &[(&str, &str)]) -> String {
    let required = Vec::from_iter(required.iter().map(|it| reference(it.0, it.1))).join(", ");
    let spec = format!(
        "targetRef: {}, requiredAuthenticationRefs: [{required}]",
        reference(kind, target)
    );
    object("AuthorizationPolicy", &format!("for-{target}"), &spec)
}

fn grant(kind: &str, target: &str, account: &str) -> String {
    policy(kind, target, &[("ServiceAccount", account)])
}

struct Translated(Migration);

fn run(documents: &[String]) -> Translated {
    run_in_mode(documents, false)
}

fn run_in_mode(documents: &[String], audit: bool) -> Translated {
    let mut migration = Migration::default();
    translate(&testing::input(&documents.concat()), audit, &mut migration);
    Translated(migration)
}

impl Translated {
    /// Checks the `spec` of the first object whose name starts with `name`. In `expected`, `@` is
    /// the start of a SPIFFE ID in `shop`.
    #[track_caller]
    fn has(&self, name: &str, expected: &str) -> &Self {
        let text = format!("{{{expected}}}").replace('@', "spiffe://cluster.local/ns/shop/sa/");
        let expected = xds_api::yaml::parse_one(&text).unwrap().to_json();
        let found = self
            .0
            .objects
            .iter()
            .find(|(key, _)| key.2.starts_with(name));
        let found = found.map_or(&Value::Null, |it| &it.1["spec"]);
        assert_eq!(
            found.to_string(),
            expected.to_string(),
            "{:?}",
            self.0.findings
        );
        self
    }

    /// Checks the rules for the Server `web`.
    #[track_caller]
    fn admits(&self, rules: &str) -> &Self {
        self.has(
            "linkerd-server-web",
            &format!("{WEB_SCOPE}, rules: [{rules}]"),
        )
    }

    #[track_caller]
    fn denies_port(&self) -> &Self {
        self.has("linkerd-server-web", &format!("{WEB_SCOPE}, {DENY_ALL}"))
    }

    #[track_caller]
    fn has_objects(&self, count: usize) -> &Self {
        assert_eq!(self.0.objects.len(), count, "{:?}", self.0.objects.keys());
        self
    }

    #[track_caller]
    fn reports(&self, severity: Severity, name: &str, text: &str) -> &Self {
        let mut findings = self
            .0
            .findings
            .iter()
            .filter(|it| it.0.name == name)
            .flat_map(|it| it.1);
        assert!(
            findings.any(|it| it.severity == severity && it.message.contains(text)),
            "{:?}",
            self.0.findings
        );
        self
    }

    #[track_caller]
    fn refuses(&self, name: &str, text: &str) -> &Self {
        self.reports(Severity::Refusal, name, text)
    }

    #[track_caller]
    fn differs(&self, name: &str, text: &str) -> &Self {
        self.reports(Severity::Difference, name, text)
    }
}
