//! Resolves `--pod KIND/NAME` to a pod, as `kubectl logs` does.

use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::kubernetes::Kubernetes;
use cli_core::kubernetes::objects::{ObjectExt, Pod};
use cli_core::kubernetes::pod;
use cli_core::printer::{eprint, pluralize};
use cli_core::util::json::ValueExt;
use serde_json::Value;

/// The kinds that select pods: the API prefix, the plural, and the short name.
const KINDS: [(&str, &str, &str); 6] = [
    ("apis/apps/v1", "deployments", "deploy"),
    ("apis/apps/v1", "statefulsets", "sts"),
    ("apis/apps/v1", "daemonsets", "ds"),
    ("apis/apps/v1", "replicasets", "rs"),
    ("apis/batch/v1", "jobs", "job"),
    ("api/v1", "services", "svc"),
];

/// Returns the name of the pod that `target` stands for.
pub(super) async fn pod_name(
    kubernetes: &Kubernetes,
    namespace: &str,
    target: &str,
) -> Outcome<String> {
    let (kind, name) = target.split_once('/').unwrap_or(("pod", target));
    // `deployment.apps/api` is what `kubectl get -o name` prints.
    let kind = kind.split('.').next().unwrap_or(kind).to_lowercase();
    if matches!(&*kind, "po" | "pod" | "pods") {
        return Ok(name.to_owned());
    }
    let is_named = |(_, plural, short): &(&str, &str, &str)| {
        [*plural, plural.trim_end_matches('s'), *short].contains(&&*kind)
    };
    let Some((api, plural, _)) = KINDS.into_iter().find(is_named) else {
        let kinds = KINDS.map(|(_, _, short)| short).join(", ");
        let message = format!("--pod does not support the kind `{kind}`");
        return Err(Failure::new(Exit::Usage, message)
            .hint(format!("use pod, {kinds}; select the namespace with -n")));
    };
    let not_found = |message: &str, next: &str| {
        let message = format!("{target} in namespace {namespace} {message}");
        Failure::new(Exit::NotFound, message).hint(next)
    };
    let path = format!("/{api}/namespaces/{namespace}/{plural}/{name}");
    let owner = kubernetes.get(&path).await?;
    let owner = owner.ok_or_else(|| not_found("does not exist", "select a namespace with -n"))?;
    let selector = label_selector(plural, &owner["spec"]["selector"]);
    if selector.is_empty() {
        return Err(not_found("has no selector", "pass the name of a pod"));
    }
    let path = format!("/api/v1/namespaces/{namespace}/pods?labelSelector={selector}");
    let mut pods = kubernetes.list_as::<Pod>(&path).await?;
    pods.retain(|one| pod::is_active(one) && pod::is_injected(one));
    let best = pods
        .iter()
        .min_by_key(|one| (!pod::is_ready(one), pod::phase(one) != Some("Running")));
    let name = best.map(Pod::name);
    let name = name.ok_or_else(|| {
        not_found(
            "has no pod with a sidecar",
            "`maille check --proxy` checks all pods",
        )
    })?;
    let candidates = pluralize(pods.len(), "meshed pod", "meshed pods");
    eprint(&format!("{target} has {candidates}; using {name}"));
    Ok(name.to_owned())
}

/// Formats a selector for a query string. Label keys and values need no escaping there.
fn label_selector(plural: &str, selector: &Value) -> String {
    let text = |value: &Value| value.text().to_owned();
    let labels = if plural == "services" {
        selector
    } else {
        &selector["matchLabels"]
    };
    let labels = labels.as_object().into_iter().flatten();
    let labels = labels.map(|(key, value)| format!("{key}%3D{}", text(value)));
    let expressions = selector["matchExpressions"].items().map(|expression| {
        let key = text(&expression["key"]);
        let values = expression["values"].items();
        let values = values.map(text).collect::<Vec<_>>().join(",");
        match &*text(&expression["operator"]).to_lowercase() {
            "exists" => key,
            "doesnotexist" => format!("!{key}"),
            operator => format!("{key}+{operator}+({values})"),
        }
    });
    labels.chain(expressions).collect::<Vec<_>>().join(",")
}
