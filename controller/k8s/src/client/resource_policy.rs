//! The LimitRanges and ResourceQuotas of every namespace, cached for the injector.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{LimitRange, LimitRangeItem, ResourceQuota};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::runtime::watcher;
use kube::{Client, ResourceExt};

use super::cache::{CachedObjects, WatchCache};
use controller_core::util::supervise::Stage;

/// Quantities by resource name, such as the `max` of a LimitRange item.
pub type ResourceList = BTreeMap<String, Quantity>;

/// The rules that a namespace sets for the requests and limits of its pods.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ResourcePolicy {
    /// The items of all of its LimitRanges.
    pub limit_ranges: Vec<LimitRangeItem>,
    /// The resources that any of its ResourceQuotas bounds, such as `limits.cpu`.
    pub quota_resources: BTreeSet<String>,
}

/// The resource policies of all namespaces, kept current by watches.
#[derive(Debug, Clone)]
pub struct ResourcePolicies {
    limit_ranges: WatchCache<LimitRange>,
    quotas: WatchCache<ResourceQuota>,
}

impl ResourcePolicies {
    /// Watches both kinds until the stage stops.
    pub fn start(stage: &Stage, client: &Client) -> Self {
        let config = watcher::Config::default;
        Self {
            limit_ranges: WatchCache::start(stage, client.clone(), config(), key),
            quotas: WatchCache::start(stage, client.clone(), config(), key),
        }
    }

    /// Returns the policy of `namespace`. It is empty until the first lists have arrived; the API
    /// server enforces the real one regardless.
    pub fn for_namespace(&self, namespace: &str) -> ResourcePolicy {
        let (limit_ranges, quotas) = (self.limit_ranges.snapshot(), self.quotas.snapshot());
        let limit_ranges =
            in_namespace(&limit_ranges, namespace).filter_map(|object| object.spec.as_ref());
        let quotas = in_namespace(&quotas, namespace)
            .filter_map(|object| object.spec.as_ref()?.hard.as_ref());
        ResourcePolicy {
            limit_ranges: limit_ranges.flat_map(|spec| spec.limits.clone()).collect(),
            quota_resources: quotas.flat_map(|hard| hard.keys().cloned()).collect(),
        }
    }
}

fn key(object: &impl ResourceExt) -> Option<String> {
    Some(format!("{}/{}", object.namespace()?, object.name_any()))
}

fn in_namespace<'a, K>(
    objects: &'a CachedObjects<K>,
    namespace: &str,
) -> impl Iterator<Item = &'a K> {
    let prefix = format!("{namespace}/");
    let following = objects.range(prefix.clone()..);
    let inside = following.take_while(move |(key, _)| key.starts_with(&prefix));
    inside.map(|(_, object)| &**object)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_namespace_has_only_its_own_objects() {
        let keys = ["sho/a", "shop-2/a", "shop/a", "shop/b", "shops/a"];
        let entries = keys.map(|key| (key.to_owned(), Arc::new(key)));
        let objects: CachedObjects<&str> = entries.into_iter().collect();
        let found: Vec<&str> = in_namespace(&objects, "shop").copied().collect();
        assert_eq!(found, ["shop/a", "shop/b"]);
    }
}
