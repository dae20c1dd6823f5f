//! Creates the GatewayClass `maille`. The chart cannot, because its installation would then fail in
//! a cluster without the Gateway API CRDs.

use kube::api::{DynamicObject, PostParams};
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use super::{MANAGED_BY_LABEL, MANAGER};
use crate::client::watch::{WatchedKind, api_resource};
use controller_model::Kind;
use controller_model::gateway::{CONTROLLER_NAME, DEFAULT_CLASS};

/// Creates the class, unless it exists or the cluster does not serve the kind.
pub(super) async fn create(client: Client) -> Result<(), kube::Error> {
    let kind = Kind::GatewayClass;
    let resource = api_resource(WatchedKind::Objects(kind), kind.api_version());
    let spec =
        json!({"controllerName": CONTROLLER_NAME, "description": "Maille's ingress gateway"});
    let mut class = DynamicObject::new(DEFAULT_CLASS, &resource).data(json!({"spec": spec}));
    let labels = class.labels_mut();
    labels.insert(MANAGED_BY_LABEL.to_owned(), MANAGER.to_owned());
    let classes = Api::<DynamicObject>::all_with(client, &resource);
    match classes.create(&PostParams::default(), &class).await {
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
        created => created.map(drop),
    }
}
