//! Finds the settings and resources of Linkerd and Istio in the manifests to inject.

use cli_core::util::json::ValueExt;
use serde_json::Value;
use xds_api::other_meshes::{ignored_settings_of_kind, kind_warning};
use xds_api::pod_templates;
use xds_api::yaml::{self, Budget};

use super::targets;

/// Returns a warning for each, which starts with the object's name. Without `with_pods`, omits the
/// pod templates and namespaces, about which the injector itself warns.
pub(crate) fn other_mesh_warnings(text: &str, with_pods: bool) -> Vec<String> {
    let (mut budget, mut warnings) = (Budget::for_filter(text.len()), Vec::new());
    // The edit reports a document that cannot be parsed.
    for document in yaml::parse(text, &mut budget).map_while(Result::ok) {
        collect(&document.root.merged().to_json(), with_pods, &mut warnings);
    }
    warnings
}

fn collect(object: &Value, with_pods: bool, warnings: &mut Vec<String>) {
    let kind = object["kind"].text();
    if kind.ends_with("List") {
        return object["items"]
            .items()
            .for_each(|item| collect(item, with_pods, warnings));
    }
    let mut found = Vec::from_iter(kind_warning(object["apiVersion"].text(), kind));
    let mut sources = Vec::new();
    if found.is_empty() && kind != "Pod" && (with_pods || kind != "Namespace") {
        sources.push((kind, object));
    }
    if with_pods {
        let paths = pod_templates::find(object).into_iter();
        let pods = paths.filter_map(|path| object.pointer(&pod_templates::pointer(&path)));
        sources.extend(pods.map(|pod| ("Pod", pod)));
    }
    let ignored = sources
        .iter()
        .flat_map(|(kind, it)| ignored_settings_of_kind(kind, &it["metadata"]));
    found.extend(ignored.map(|it| it.warning));
    let name = targets::title(object);
    warnings.extend(found.iter().map(|warning| format!("{name}: {warning}")));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_services_and_foreign_kinds_cause_warnings() {
        let text = "kind: Deployment\nmetadata: {name: a}\nspec:\n  template:\n    \
            metadata: {labels: {sidecar.istio.io/inject: 'false'}}\n    spec: {containers: []}\n---\n\
            kind: List\nitems:\n\
            - {kind: Service, metadata: {name: b, annotations: {retry.linkerd.io/http: 5xx}}}\n\
            - {apiVersion: policy.linkerd.io/v1beta3, kind: Server, metadata: {name: c}}\n";
        let objects = |with_pods: bool| -> Vec<String> {
            let warnings = other_mesh_warnings(text, with_pods);
            let names = warnings.iter().filter_map(|it| it.split(':').next());
            names.map(str::to_owned).collect()
        };
        assert_eq!(objects(true), ["deployment/a", "service/b", "server/c"]);
        assert_eq!(objects(false), ["service/b", "server/c"]);
    }
}
