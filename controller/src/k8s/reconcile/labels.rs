//! A namespace's annotation `maille.dev/inject` as its label, too: the API server chooses by labels whether it asks about a pod.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Namespace;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client};
use serde_json::json;

use super::backoff::Refusals;
use super::webhooks;
use crate::k8s::cache::Objects;

const INJECT: &str = "maille.dev/inject";
const LINKERD_INJECT: &str = "linkerd.io/inject";
/// What is written under this name is known to be ours, and goes with the annotation; a label of a person's own stays.
const MANAGER: &str = "maille-controller-inject";

/// Where there is no injector nobody reads the labels, and the controllers may not write them.
pub(super) async fn keep(
    client: Client,
    namespaces: Objects<Namespace>,
    linkerd: bool,
    refusals: Arc<Refusals>,
) -> Result<(), kube::Error> {
    refusals
        .all()
        .retain(|name, _| namespaces.contains_key(name));
    let changes = namespaces.into_iter().filter_map(|(name, namespace)| {
        let label = change(&namespace, linkerd)?;
        (!refusals.rests(&name)).then_some((name, label))
    });
    let changes: Vec<_> = changes.collect();
    if changes.is_empty() || !webhooks::has_injector(&client).await? {
        return Ok(());
    }
    let all: Api<Namespace> = Api::all(client);
    let mut failed = None;
    for (name, label) in changes {
        let labels = label.map(|label| json!({INJECT: label}));
        let wanted = json!({
            "apiVersion": "v1",
            "kind": "Namespace",
            "metadata": {"name": name, "labels": labels.unwrap_or_else(|| json!({}))},
        });
        let parameters = PatchParams::apply(MANAGER).force();
        let written = match all.patch(&name, &parameters, &Patch::Apply(wanted)).await {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            written => written.map(drop),
        };
        let what = "the label that enables sidecar injection";
        // One that may not be changed keeps no other out of the mesh.
        if let Some(error) = refusals.remember(&name, written, what) {
            tracing::debug!(namespace = name, %error, "cannot update the namespace's injection label");
            failed.get_or_insert(error);
        }
    }
    failed.map_or(Ok(()), Err)
}

/// What the label is to become, where it has to change; `Some(None)`: it goes.
fn change(namespace: &Namespace, linkerd: bool) -> Option<Option<&'static str>> {
    let metadata = &namespace.metadata;
    if metadata.deletion_timestamp.is_some() {
        return None;
    }
    let annotation = |name: &str| metadata.annotations.as_ref()?.get(name);
    let said = annotation(INJECT).or_else(|| annotation(LINKERD_INJECT).filter(|_| linkerd));
    let wanted = said.map(|said| match said.as_str() {
        "disabled" => "disabled",
        // Whatever else stands there, the webhook is to hear of the pods: it refuses what it does not understand.
        _ => "enabled",
    });
    let label = metadata
        .labels
        .as_ref()
        .and_then(|labels| labels.get(INJECT));
    match wanted {
        Some(wanted) => (label.map(String::as_str) != Some(wanted)).then_some(Some(wanted)),
        None => {
            let mut managers = metadata.managed_fields.iter().flatten();
            let ours = managers.any(|one| one.manager.as_deref() == Some(MANAGER));
            (ours && label.is_some()).then_some(None)
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use http::StatusCode;
    use tokio::sync::mpsc;

    use super::*;
    use crate::k8s::stub;

    #[tokio::test]
    async fn a_namespace_that_refuses_its_label_is_left_alone_for_a_while() {
        let (notes, mut asked) = mpsc::unbounded_channel();
        let client = stub::client(move |path, sent| {
            let Some(name) = path.strip_prefix("/api/v1/namespaces/") else {
                // The injector is there.
                return (StatusCode::OK, json!({}));
            };
            notes.send(name.to_owned()).unwrap();
            let refusal = json!({"kind": "Status", "status": "Failure", "message": "no", "reason": "No", "code": 400});
            match name {
                "policed" => (StatusCode::BAD_REQUEST, refusal),
                _ => (StatusCode::OK, sent),
            }
        });
        let marked = json!({"metadata": {"annotations": {INJECT: "enabled"}}});
        let marked: Arc<Namespace> = Arc::new(serde_json::from_value(marked).unwrap());
        let namespaces = ["policed", "shop"].map(|name| (name.to_owned(), Arc::clone(&marked)));
        let namespaces: Objects<Namespace> = namespaces.into_iter().collect();
        let refusals = Arc::new(Refusals::default());
        for expected in [&["policed", "shop"][..], &["shop"]] {
            let (namespaces, refusals) = (namespaces.clone(), Arc::clone(&refusals));
            let kept = keep(client.clone(), namespaces, false, refusals).await;
            assert!(kept.is_ok(), "{kept:?}");
            let found: Vec<String> = std::iter::from_fn(|| asked.try_recv().ok()).collect();
            assert_eq!(found, expected);
        }
    }

    fn check(metadata: serde_json::Value, linkerd: bool, expected: Option<Option<&str>>) {
        let text = metadata.to_string();
        let namespace: Namespace = serde_json::from_value(json!({"metadata": metadata})).unwrap();
        assert_eq!(change(&namespace, linkerd), expected, "{text}");
    }

    #[test]
    fn the_label_follows_the_annotation_and_a_persons_own_label_stays() {
        let ours = json!([{"manager": MANAGER}]);
        check(json!({}), false, None);
        check(json!({"labels": {INJECT: "enabled"}}), false, None);
        check(
            json!({"annotations": {INJECT: "enabled"}}),
            false,
            Some(Some("enabled")),
        );
        check(
            json!({"annotations": {INJECT: "yes"}}),
            false,
            Some(Some("enabled")),
        );
        check(
            json!({"annotations": {INJECT: "disabled"}, "labels": {INJECT: "enabled"}}),
            false,
            Some(Some("disabled")),
        );
        check(
            json!({"annotations": {INJECT: "enabled"}, "labels": {INJECT: "enabled"}}),
            false,
            None,
        );
        check(
            json!({"labels": {INJECT: "enabled"}, "managedFields": ours}),
            false,
            Some(None),
        );
        check(json!({"managedFields": ours}), false, None);
        let linkerd = json!({"annotations": {LINKERD_INJECT: "ingress"}});
        check(linkerd.clone(), false, None);
        check(linkerd, true, Some(Some("enabled")));
    }
}
