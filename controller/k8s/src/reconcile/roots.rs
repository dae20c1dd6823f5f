//! Publishes the mesh's roots as a ConfigMap in every namespace. Pods mount it as their initial
//! trust bundle.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use kube::api::{Patch, PatchParams};
use kube::{Api, Client};
use serde_json::json;

use super::FIELD_MANAGER;
use super::backoff::NamespaceBackoff;
use crate::client::cache::CachedObjects;

/// Name of the ConfigMap.
pub const ROOTS_CONFIG_MAP: &str = "maille-roots";
/// Its only key.
const KEY: &str = "roots.pem";
/// A thousand namespaces take a second or two, with little load on the API server.
const MAX_CONCURRENT: usize = 16;

pub(super) async fn reconcile(
    client: Client,
    bundle: String,
    namespaces: CachedObjects<Namespace>,
    written: CachedObjects<ConfigMap>,
    backoff: Arc<NamespaceBackoff>,
) -> Result<(), kube::Error> {
    if bundle.is_empty() {
        return Ok(());
    }
    backoff
        .deadlines()
        .retain(|name, _| namespaces.contains_key(name));
    let outdated = namespaces.into_iter().filter(|(name, namespace)| {
        let is_terminating = namespace.metadata.deletion_timestamp.is_some();
        let current = written
            .get(name)
            .and_then(|config_map| config_map.data.as_ref()?.get(KEY));
        !is_terminating && current != Some(&bundle) && !backoff.is_backing_off(name)
    });
    let writes = outdated.map(|(name, _)| {
        let written = write(client.clone(), name.clone(), bundle.clone());
        async move { (name, written.await) }
    });
    let results: Vec<_> = stream::iter(writes)
        .buffer_unordered(MAX_CONCURRENT)
        .collect()
        .await;
    let mut failed = None;
    for (name, written) in results {
        let what = "the root certificate ConfigMap, which sidecars in this namespace need to start";
        if let Some(error) = backoff.record(&name, written, what) {
            failed.get_or_insert(error);
        }
    }
    failed.map_or(Ok(()), Err)
}

async fn write(client: Client, namespace: String, bundle: String) -> Result<(), kube::Error> {
    let maps: Api<ConfigMap> = Api::namespaced(client, &namespace);
    let desired = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": ROOTS_CONFIG_MAP, "labels": {"app.kubernetes.io/managed-by": FIELD_MANAGER}},
        "data": {KEY: bundle},
    });
    let parameters = PatchParams::apply(FIELD_MANAGER).force();
    let patch = Patch::Apply(desired);
    match maps.patch(ROOTS_CONFIG_MAP, &parameters, &patch).await {
        // The namespace was deleted or is terminating.
        Err(kube::Error::Api(status))
            if status.code == 404 || status.message.contains("being terminated") =>
        {
            Ok(())
        }
        written => written.map(drop),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use parking_lot::Mutex;
    use std::time::Instant;

    use http::StatusCode;

    use super::*;
    use crate::stub;

    #[tokio::test]
    async fn rejecting_namespace_is_backed_off_without_hiding_other_errors() {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&requests);
        let client = stub::client(move |path, sent| {
            let namespace = path.split('/').nth(4).unwrap().to_owned();
            let code = match namespace.as_str() {
                "managed" => StatusCode::FORBIDDEN,
                "immutable" => StatusCode::UNPROCESSABLE_ENTITY,
                "policed" => StatusCode::BAD_REQUEST,
                "broken" => StatusCode::INTERNAL_SERVER_ERROR,
                _ => StatusCode::OK,
            };
            recorded.lock().push(namespace);
            let rejection = json!({"kind": "Status", "status": "Failure", "message": "no", "reason": "No", "code": code.as_u16()});
            (code, if code.is_success() { sent } else { rejection })
        });
        let backoff = Arc::new(NamespaceBackoff::default());
        let run = async |names: &[&str]| {
            let namespaces = names
                .iter()
                .map(|name| ((*name).to_owned(), Arc::new(Namespace::default())));
            let (namespaces, backoff) = (namespaces.collect(), Arc::clone(&backoff));
            let bundle = "roots".to_owned();
            let result = reconcile(
                client.clone(),
                bundle,
                namespaces,
                CachedObjects::new(),
                backoff,
            )
            .await;
            let mut requests = std::mem::take(&mut *requests.lock());
            requests.sort();
            (result.is_ok(), requests.join(" "))
        };
        let all = ["managed", "shop"];
        assert_eq!(run(&all).await, (true, "managed shop".to_owned()));
        assert_eq!(run(&all).await, (true, "shop".to_owned()));
        let broken = run(&["broken", "managed", "shop"]).await;
        assert_eq!(broken, (false, "broken shop".to_owned()));
        let now = Instant::now();
        backoff
            .deadlines()
            .values_mut()
            .for_each(|until| *until = now);
        assert_eq!(run(&all).await, (true, "managed shop".to_owned()));
        for name in ["immutable", "policed"] {
            assert_eq!(run(&[name]).await, (true, name.to_owned()));
        }
    }
}
