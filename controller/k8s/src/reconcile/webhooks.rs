//! Keeps the webhooks' `caBundle` equal to the mesh's roots, old and new, so that root rotation
//! needs no extra step.

use k8s_openapi::ByteString;
use k8s_openapi::api::admissionregistration::v1::{
    MutatingWebhookConfiguration, ValidatingWebhookConfiguration, WebhookClientConfig,
};
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, Resource};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::FIELD_MANAGER;

const INJECTOR: &str = "maille-injector";
pub(super) const VALIDATOR: &str = "maille-validator";

pub(super) async fn reconcile(client: Client, bundle: String) -> Result<(), kube::Error> {
    if bundle.is_empty() {
        return Ok(());
    }
    let bundle = ByteString(bundle.into_bytes());
    let injectors = |config: MutatingWebhookConfiguration| {
        let webhooks = config.webhooks.into_iter().flatten();
        webhooks
            .map(|webhook| (webhook.name, webhook.client_config))
            .collect()
    };
    reconcile_one(&client, INJECTOR, &bundle, injectors).await?;
    let validators = |config: ValidatingWebhookConfiguration| {
        let webhooks = config.webhooks.into_iter().flatten();
        webhooks
            .map(|webhook| (webhook.name, webhook.client_config))
            .collect()
    };
    reconcile_one(&client, VALIDATOR, &bundle, validators).await
}

/// Whether the injection webhook is installed.
pub(super) async fn has_injector(client: &Client) -> Result<bool, kube::Error> {
    let api: Api<MutatingWebhookConfiguration> = Api::all(client.clone());
    api.get_opt(INJECTOR).await.map(|found| found.is_some())
}

/// Updates one webhook configuration. A missing one is not an error.
async fn reconcile_one<K>(
    client: &Client,
    name: &str,
    bundle: &ByteString,
    webhooks: impl FnOnce(K) -> Vec<(String, WebhookClientConfig)>,
) -> Result<(), kube::Error>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + std::fmt::Debug,
{
    let api: Api<K> = Api::all(client.clone());
    let Some(found) = api.get_opt(name).await? else {
        return Ok(());
    };
    let changed: Vec<_> = webhooks(found)
        .into_iter()
        .filter(|(_, config)| config.ca_bundle.as_ref() != Some(bundle))
        .map(|(webhook, _)| json!({"name": webhook, "clientConfig": {"caBundle": bundle}}))
        .collect();
    if changed.is_empty() {
        return Ok(());
    }
    let parameters = PatchParams {
        field_manager: Some(FIELD_MANAGER.to_owned()),
        ..PatchParams::default()
    };
    let patch = Patch::Strategic(json!({"webhooks": changed}));
    api.patch(name, &parameters, &patch).await.map(drop)
}
