//! Checks that the Gateway API CRDs are installed in a version that the controllers support.

use cli_core::failure::Outcome;
use cli_core::kubernetes::Kubernetes;
use cli_core::kubernetes::objects::{CustomResourceDefinition, ObjectExt};
use cli_core::util::json::ValueExt;
use serde_json::Value;

use super::{CheckId, Finding};
use crate::commands::install;

const GROUP: &str = "gateway.networking.k8s.io";
/// The resource that every Gateway API release has.
const HTTP_ROUTES: &str = "httproutes";
/// Listed separately, because the validating webhook does not cover ReferenceGrants.
const GRANTS: &str = "referencegrants";
/// `linkerd uninstall` deletes objects with this label.
const LINKERD_LABEL: &str = "linkerd.io/control-plane-ns";

/// A resource name, with its installed CRD, if any.
type InstalledCrd = (String, Option<CustomResourceDefinition>);

pub(super) async fn finding(kubernetes: &Kubernetes, namespace: &str) -> Outcome<Finding> {
    let (mut names, versions) = supported(namespace)?;
    names.push(GRANTS.to_owned());
    let mut kinds = Vec::new();
    for name in names {
        let path =
            format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{name}.{GROUP}");
        let found = kubernetes.get_as(&path).await?;
        kinds.push((name, found));
    }
    Ok(evaluate(&kinds, &versions))
}

/// Returns the supported resources and versions, newest first, from the validating webhook's rules.
fn supported(namespace: &str) -> Outcome<(Vec<String>, Vec<String>)> {
    let strings = |list: &Value| {
        let items = list.items();
        let strings = items.filter_map(|item| item.as_str().map(str::to_owned));
        strings.collect::<Vec<_>>()
    };
    let manifests = install::default_manifests(namespace)?;
    let webhooks = manifests
        .iter()
        .flat_map(|item| item.object["webhooks"].items());
    let mut rules = webhooks.flat_map(|item| item["rules"].items());
    let rule = rules.find(|rule| strings(&rule["apiGroups"]) == [GROUP]);
    let rule = rule.unwrap_or(&Value::Null);
    Ok((strings(&rule["resources"]), strings(&rule["apiVersions"])))
}

/// Only warns, because everything except routes works without the Gateway API.
fn evaluate(kinds: &[InstalledCrd], versions: &[String]) -> Finding {
    const ID: CheckId = CheckId::GatewayApi;
    let http_routes = kinds.iter().find(|(name, _)| name == HTTP_ROUTES);
    let Some(http_routes) = http_routes.and_then(|(_, found)| found.as_ref()) else {
        let detail = "the HTTPRoute CRD is not installed; routes require the Gateway API CRDs (https://gateway-api.sigs.k8s.io), but everything else works without them";
        return Finding::failed(ID, detail.to_owned()).or_warning();
    };
    let (mut good, mut unsupported) = (Vec::new(), Vec::new());
    for (name, found) in kinds {
        let Some(found) = found else { continue };
        let served = found.spec.versions.iter().filter(|version| version.served);
        let served: Vec<&str> = served.map(|version| version.name.as_str()).collect();
        match versions.iter().find(|item| served.contains(&item.as_str())) {
            Some(version) => good.push(format!("{name} {version}")),
            None => unsupported.push(format!("{name} (served as {})", served.join(", "))),
        }
    }
    let release = http_routes.annotation("gateway.networking.k8s.io/bundle-version");
    let release = release.unwrap_or("unknown version");
    let good = format!("Gateway API is installed ({release}): {}", good.join(", "));
    if let Some(warning) = linkerd_warning(kinds).filter(|_| unsupported.is_empty()) {
        return Finding::failed(ID, format!("{good}; {warning}")).or_warning();
    }
    let remedy = format!(
        "the controllers support {}, but the cluster serves none of these versions, so the mesh ignores these objects; install a Gateway API release that serves one of them (https://gateway-api.sigs.k8s.io), or upgrade Maille",
        versions.join(", ")
    );
    Finding::from_offenders(ID, &unsupported, &good, &remedy).or_warning()
}

/// Returns a warning if Linkerd installed any of the CRDs, with the command that preserves them.
fn linkerd_warning(kinds: &[InstalledCrd]) -> Option<String> {
    let is_linkerd = |found: &CustomResourceDefinition| found.label(LINKERD_LABEL).is_some();
    let owned = kinds
        .iter()
        .filter(|(_, found)| found.as_ref().is_some_and(is_linkerd));
    let owned: Vec<String> = owned.map(|(name, _)| format!("{name}.{GROUP}")).collect();
    if owned.is_empty() {
        return None;
    }
    Some(format!(
        "Linkerd installed these CRDs, so `linkerd uninstall` will delete them and all routes, including Maille's, unless you first run: \
         `kubectl label customresourcedefinition {} {LINKERD_LABEL}-`",
        owned.join(" ")
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;
    use crate::commands::check::testing::typed;

    fn check(kinds: &[(&str, &[(&str, bool)])], is_ok: bool, words: &str) {
        let (_, versions) = supported("maille-system").unwrap();
        let kinds = kinds.iter().map(|(name, served)| {
            let served = served.iter();
            let served = served.map(|(name, served)| json!({"name": name, "served": served}));
            let versions = served.collect::<Vec<_>>();
            (
                (*name).to_owned(),
                Some(typed(&json!({"spec": {"versions": versions}}))),
            )
        });
        let finding = evaluate(&kinds.collect::<Vec<_>>(), &versions);
        assert_eq!(
            finding.passed() && !finding.is_warning(),
            is_ok,
            "{finding:?}"
        );
        assert!(finding.detail.contains(words), "{finding:?}");
    }

    #[test]
    fn the_newest_served_and_supported_version_is_reported() {
        let old: &[(&str, bool)] = &[("v1", false), ("v1alpha2", true), ("v1alpha3", true)];
        let both: &[(&str, bool)] = &[("v1beta1", true), ("v1", true)];
        check(
            &[("httproutes", both), ("tlsroutes", old)],
            true,
            "(unknown version): httproutes v1, tlsroutes v1alpha3",
        );
    }

    #[test]
    fn missing_or_unsupported_crds_are_a_warning() {
        check(&[], false, "HTTPRoute CRD is not installed");
        let newer: &[(&str, bool)] = &[("v1", false), ("v2", true), ("v3", true)];
        check(
            &[("httproutes", &[("v1", true)]), ("tcproutes", newer)],
            false,
            "tcproutes (served as v2, v3): the controllers support v1, v1beta1, ",
        );
    }

    #[test]
    fn crds_owned_by_linkerd_are_a_warning() {
        let (_, versions) = supported("maille-system").unwrap();
        let kind = |labels: Value| {
            let versions = json!([{"name": "v1", "served": true}]);
            let found = json!({"metadata": {"labels": labels}, "spec": {"versions": versions}});
            [(HTTP_ROUTES.to_owned(), Some(typed(&found)))]
        };
        assert!(!evaluate(&kind(json!({"a": "b"})), &versions).is_warning());
        let finding = evaluate(&kind(json!({LINKERD_LABEL: "linkerd"})), &versions);
        let command = "`kubectl label customresourcedefinition httproutes.gateway.networking.k8s.io linkerd.io/control-plane-ns-`";
        assert!(
            finding.passed() && finding.is_warning() && finding.detail.ends_with(command),
            "{finding:?}"
        );
    }

    #[test]
    fn the_supported_kinds_come_from_the_chart() {
        let (names, _) = supported("maille-system").unwrap();
        assert!(names.iter().any(|name| name == HTTP_ROUTES), "{names:?}");
    }
}
