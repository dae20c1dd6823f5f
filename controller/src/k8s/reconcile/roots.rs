//! The mesh's roots in every namespace: a pod's first trust is mounted from there.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use kube::api::{Patch, PatchParams};
use kube::{Api, Client};
use serde_json::json;

use super::MANAGER;
use super::backoff::Refusals;
use crate::k8s::cache::Objects;

/// The ConfigMap's name.
pub const ROOTS: &str = "maille-roots";
/// Its one key.
const KEY: &str = "roots.pem";
/// A thousand namespaces take a second or two, and the API server hardly notices.
const AT_ONCE: usize = 16;

pub(super) async fn keep(
    client: Client,
    bundle: String,
    namespaces: Objects<Namespace>,
    written: Objects<ConfigMap>,
    refusals: Arc<Refusals>,
) -> Result<(), kube::Error> {
    if bundle.is_empty() {
        return Ok(());
    }
    refusals
        .all()
        .retain(|name, _| namespaces.contains_key(name));
    let lacking = namespaces.into_iter().filter(|(name, namespace)| {
        let ending = namespace.metadata.deletion_timestamp.is_some();
        let there = written
            .get(name)
            .and_then(|one| one.data.as_ref()?.get(KEY));
        !ending && there != Some(&bundle) && !refusals.rests(name)
    });
    let writes = lacking.map(|(name, _)| {
        let written = write(client.clone(), name.clone(), bundle.clone());
        async move { (name, written.await) }
    });
    let all: Vec<_> = stream::iter(writes)
        .buffer_unordered(AT_ONCE)
        .collect()
        .await;
    let mut failed = None;
    for (name, written) in all {
        let what = "the root certificate ConfigMap, which sidecars in this namespace need to start";
        if let Some(error) = refusals.remember(&name, written, what) {
            failed.get_or_insert(error);
        }
    }
    failed.map_or(Ok(()), Err)
}

async fn write(client: Client, namespace: String, bundle: String) -> Result<(), kube::Error> {
    let maps: Api<ConfigMap> = Api::namespaced(client, &namespace);
    let wanted = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": ROOTS, "labels": {"app.kubernetes.io/managed-by": MANAGER}},
        "data": {KEY: bundle},
    });
    let parameters = PatchParams::apply(MANAGER).force();
    match maps.patch(ROOTS, &parameters, &Patch::Apply(wanted)).await {
        // Its namespace has gone meanwhile, or is going.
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
    use std::sync::Mutex;
    use std::time::Instant;

    use http::StatusCode;

    use super::*;
    use crate::k8s::stub;

    #[tokio::test]
    async fn a_namespace_that_refuses_is_left_alone_for_a_while_and_hides_no_other_failure() {
        let asked = Arc::new(Mutex::new(Vec::new()));
        let notes = Arc::clone(&asked);
        let client = stub::client(move |path, sent| {
            let namespace = path.split('/').nth(4).unwrap().to_owned();
            let code = match namespace.as_str() {
                "managed" => StatusCode::FORBIDDEN,
                "immutable" => StatusCode::UNPROCESSABLE_ENTITY,
                "policed" => StatusCode::BAD_REQUEST,
                "broken" => StatusCode::INTERNAL_SERVER_ERROR,
                _ => StatusCode::OK,
            };
            notes.lock().unwrap().push(namespace);
            let refusal = json!({"kind": "Status", "status": "Failure", "message": "no", "reason": "No", "code": code.as_u16()});
            (code, if code.is_success() { sent } else { refusal })
        });
        let refusals = Arc::new(Refusals::default());
        let look = async |names: &[&str]| {
            let namespaces = names
                .iter()
                .map(|name| ((*name).to_owned(), Arc::new(Namespace::default())));
            let (namespaces, refusals) = (namespaces.collect(), Arc::clone(&refusals));
            let bundle = "roots".to_owned();
            let kept = keep(client.clone(), bundle, namespaces, Objects::new(), refusals).await;
            let mut asked = std::mem::take(&mut *asked.lock().unwrap());
            asked.sort();
            (kept.is_ok(), asked.join(" "))
        };
        let all = ["managed", "shop"];
        assert_eq!(look(&all).await, (true, "managed shop".to_owned()));
        assert_eq!(look(&all).await, (true, "shop".to_owned()));
        let broken = look(&["broken", "managed", "shop"]).await;
        assert_eq!(broken, (false, "broken shop".to_owned()));
        let now = Instant::now();
        refusals.all().values_mut().for_each(|until| *until = now);
        assert_eq!(look(&all).await, (true, "managed shop".to_owned()));
        for name in ["immutable", "policed"] {
            assert_eq!(look(&[name]).await, (true, name.to_owned()));
        }
    }
}
