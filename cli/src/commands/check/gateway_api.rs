//! Gateway API's kinds: whether the cluster has them, in a version that the controllers read.

use serde_json::Value;

use super::{CheckId, Finding};
use crate::commands::install;
use crate::failure::Outcome;
use crate::kubernetes::Kubernetes;

const GROUP: &str = "gateway.networking.k8s.io";
/// What any of its releases has.
const FIRST: &str = "httproutes";
/// It says who may name what, and no webhook asks about it.
const GRANTS: &str = "referencegrants";
/// `linkerd uninstall` deletes what has this label.
const LINKERDS: &str = "linkerd.io/control-plane-ns";

/// The plural name of a kind, and how the cluster defines it.
type Kind = (String, Option<Value>);

pub(super) async fn finding(kubernetes: &Kubernetes, namespace: &str) -> Outcome<Finding> {
    let (mut names, versions) = read(namespace)?;
    names.push(GRANTS.to_owned());
    let mut kinds = Vec::new();
    for name in names {
        let path =
            format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{name}.{GROUP}");
        let found = kubernetes.get(&path).await?;
        kinds.push((name, found));
    }
    Ok(judge(&kinds, &versions))
}

/// The kinds and the versions, newest first, that the validating webhook has the API server ask about: those that controllers read.
fn read(namespace: &str) -> Outcome<(Vec<String>, Vec<String>)> {
    let texts = |list: &Value| {
        let all = list.as_array().into_iter().flatten();
        let texts = all.filter_map(|one| one.as_str().map(str::to_owned));
        texts.collect::<Vec<_>>()
    };
    let manifests = install::planned(namespace)?;
    let webhooks = manifests
        .iter()
        .filter_map(|one| one.object["webhooks"].as_array());
    let rules = webhooks.flatten().filter_map(|one| one["rules"].as_array());
    let mut rules = rules.flatten();
    let rule = rules.find(|rule| texts(&rule["apiGroups"]) == [GROUP]);
    let rule = rule.unwrap_or(&Value::Null);
    Ok((texts(&rule["resources"]), texts(&rule["apiVersions"])))
}

/// Without routes everything else works, so nothing of this fails.
fn judge(kinds: &[Kind], versions: &[String]) -> Finding {
    const ID: CheckId = CheckId::GatewayApi;
    let first = kinds.iter().find(|(name, _)| name == FIRST);
    let Some(first) = first.and_then(|(_, found)| found.as_ref()) else {
        let detail = "the HTTPRoute CRD is not installed; routes require the Gateway API CRDs (https://gateway-api.sigs.k8s.io), but everything else works without them";
        return Finding::failed(ID, detail.to_owned()).or_warning();
    };
    let (mut good, mut wrong) = (Vec::new(), Vec::new());
    for (name, found) in kinds {
        let Some(found) = found else { continue };
        let all = found["spec"]["versions"].as_array().into_iter().flatten();
        let served = all.filter(|version| version["served"] == true);
        let served: Vec<&str> = served.filter_map(|one| one["name"].as_str()).collect();
        match versions.iter().find(|one| served.contains(&one.as_str())) {
            Some(version) => good.push(format!("{name} {version}")),
            None => wrong.push(format!("{name} (served as {})", served.join(", "))),
        }
    }
    let release = &first["metadata"]["annotations"]["gateway.networking.k8s.io/bundle-version"];
    let release = release.as_str().unwrap_or("unknown version");
    let good = format!("Gateway API is installed ({release}): {}", good.join(", "));
    if let Some(theirs) = of_linkerd(kinds).filter(|_| wrong.is_empty()) {
        return Finding::failed(ID, format!("{good}; {theirs}")).or_warning();
    }
    let remedy = format!(
        "the controllers support {}, but the cluster serves none of these versions, so the mesh ignores these objects; install a Gateway API release that serves one of them (https://gateway-api.sigs.k8s.io), or upgrade Maille",
        versions.join(", ")
    );
    Finding::about(ID, &wrong, &good, &remedy).or_warning()
}

/// Whether Linkerd has brought some of these kinds, and what keeps them when it goes.
fn of_linkerd(kinds: &[Kind]) -> Option<String> {
    let is_theirs = |found: &Value| found["metadata"]["labels"].get(LINKERDS).is_some();
    let theirs = kinds
        .iter()
        .filter(|(_, found)| found.as_ref().is_some_and(is_theirs));
    let theirs: Vec<String> = theirs.map(|(name, _)| format!("{name}.{GROUP}")).collect();
    if theirs.is_empty() {
        return None;
    }
    Some(format!(
        "Linkerd installed these CRDs, so `linkerd uninstall` will delete them and all routes, including Maille's, unless you first run: \
         `kubectl label customresourcedefinition {} {LINKERDS}-`",
        theirs.join(" ")
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;

    fn check(kinds: &[(&str, &[(&str, bool)])], fine: bool, words: &str) {
        let (_, versions) = read("maille-system").unwrap();
        let kinds = kinds.iter().map(|(name, served)| {
            let served = served.iter();
            let served = served.map(|(name, served)| json!({"name": name, "served": served}));
            let versions = served.collect::<Vec<_>>();
            (
                (*name).to_owned(),
                Some(json!({"spec": {"versions": versions}})),
            )
        });
        let finding = judge(&kinds.collect::<Vec<_>>(), &versions);
        assert_eq!(
            finding.passed() && !finding.is_warning(),
            fine,
            "{finding:?}"
        );
        assert!(finding.detail.contains(words), "{finding:?}");
    }

    #[test]
    fn the_newest_version_that_is_served_and_read_is_told() {
        let old: &[(&str, bool)] = &[("v1", false), ("v1alpha2", true), ("v1alpha3", true)];
        let both: &[(&str, bool)] = &[("v1beta1", true), ("v1", true)];
        check(
            &[("httproutes", both), ("tlsroutes", old)],
            true,
            "(unknown version): httproutes v1, tlsroutes v1alpha3",
        );
    }

    #[test]
    fn what_is_not_there_or_cannot_be_read_is_a_warning() {
        check(&[], false, "HTTPRoute CRD is not installed");
        let newer: &[(&str, bool)] = &[("v1", false), ("v2", true), ("v3", true)];
        check(
            &[("httproutes", &[("v1", true)]), ("tcproutes", newer)],
            false,
            "tcproutes (served as v2, v3): the controllers support v1, v1beta1, ",
        );
    }

    #[test]
    fn routes_that_would_go_with_linkerd_are_a_warning() {
        let (_, versions) = read("maille-system").unwrap();
        let kind = |labels: Value| {
            let versions = json!([{"name": "v1", "served": true}]);
            let found = json!({"metadata": {"labels": labels}, "spec": {"versions": versions}});
            [(FIRST.to_owned(), Some(found))]
        };
        assert!(!judge(&kind(json!({"a": "b"})), &versions).is_warning());
        let finding = judge(&kind(json!({LINKERDS: "linkerd"})), &versions);
        let command = "`kubectl label customresourcedefinition httproutes.gateway.networking.k8s.io linkerd.io/control-plane-ns-`";
        assert!(
            finding.passed() && finding.is_warning() && finding.detail.ends_with(command),
            "{finding:?}"
        );
    }

    #[test]
    fn the_chart_says_which_kinds_are_read() {
        let (names, _) = read("maille-system").unwrap();
        assert!(names.iter().any(|name| name == FIRST), "{names:?}");
    }
}
