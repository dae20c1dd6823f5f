//! The ConfigMaps of `custom-headers`. They are few, so polling them costs less than watching all
//! ConfigMaps of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client};

use crate::client::timeout::with_request_timeout;
use controller_model::Name;

/// The delay until a change of a ConfigMap takes effect.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The data of each ConfigMap, or `None` if it does not exist.
pub(super) type ConfigMaps = BTreeMap<Name, Option<BTreeMap<String, String>>>;

pub(super) async fn fetch(client: &Client, names: &BTreeSet<Name>) -> kube::Result<ConfigMaps> {
    let (client, mut fetched) = (with_request_timeout(client), ConfigMaps::new());
    for name in names {
        let api = Api::<ConfigMap>::namespaced(client.clone(), &name.namespace);
        let found = api.get_opt(&name.name).await?;
        fetched.insert(name.clone(), found.map(|it| it.data.unwrap_or_default()));
    }
    Ok(fetched)
}
