//! The conditions under which the API server's LimitRanger and ResourceQuota plugins admit one more
//! container.

use super::pod::PodResources;
use super::resource::{Resource, ResourceField, parse};
use controller_k8s::{ResourceList, ResourcePolicy};

/// The strictest of a namespace's rules for one resource.
#[derive(Debug)]
pub(super) struct Constraints {
    resource: Resource,
    min: u64,
    max: u64,
    /// The largest limit divided by the request, in thousandths.
    ratio: Option<u64>,
    /// The maximum for all containers together.
    pub(super) pod_max: Option<u64>,
    /// Whether a container without a request is rejected, or gets a default meant for applications.
    pub(super) needs_request: bool,
    /// Like `needs_request`, for a limit.
    pub(super) needs_limit: bool,
}

impl Constraints {
    pub(super) fn new(
        policy: Option<&ResourcePolicy>,
        pod: &PodResources<'_>,
        resource: Resource,
    ) -> Self {
        let name = resource.name();
        let read = |amounts: &Option<ResourceList>| parse(&amounts.as_ref()?.get(name)?.0);
        let of_type = |kind: &'static str| {
            let items = policy.into_iter().flat_map(|policy| &policy.limit_ranges);
            items.filter(move |item| item.type_ == kind)
        };
        let containers = || of_type("Container");
        let min = containers().filter_map(|item| read(&item.min)).max();
        let max = containers().filter_map(|item| read(&item.max)).min();
        let ratio_of = |kind| of_type(kind).filter_map(|item| read(&item.max_limit_request_ratio));
        let has_ratio = ratio_of("Container").next().is_some();
        let has_default_limit = containers().any(|item| read(&item.default).is_some());
        let has_default_request = containers().any(|item| read(&item.default_request).is_some());

        // A quota has scopes. It cannot apply to a pod whose own containers do not satisfy it.
        let quota_needs = |field: ResourceField, quota_name: &str| {
            policy.is_some_and(|policy| policy.quota_resources.contains(quota_name))
                && pod.is_set_on_every_container(field, resource)
        };
        let needs_request = min.is_some()
            || has_default_request
            || quota_needs(ResourceField::Requests, name)
            || quota_needs(ResourceField::Requests, &format!("requests.{name}"));
        let needs_limit = max.is_some()
            || has_default_limit
            || quota_needs(ResourceField::Limits, &format!("limits.{name}"));
        Self {
            resource,
            min: min.unwrap_or(0),
            max: max.unwrap_or(u64::MAX),
            // A pod stays within its ratio if each container that is added to it does.
            ratio: ratio_of("Container").chain(ratio_of("Pod")).min(),
            pod_max: of_type("Pod").filter_map(|item| read(&item.max)).min(),
            // Quotas do not demand storage, and a LimitRange's defaults satisfy its own bounds.
            needs_request: has_ratio || (needs_request && resource.affects_qos()),
            needs_limit: has_ratio || (needs_limit && resource.affects_qos()),
        }
    }

    /// Returns the admissible limit closest to `limit`. `request` is an annotated request.
    pub(super) fn fit_limit(&self, limit: u64, request: Option<u64>) -> u64 {
        let limit = limit.max(self.min).min(self.max);
        let (Some(request), Some(ratio)) = (request, self.ratio) else {
            return limit.max(request.unwrap_or(0));
        };
        let step = self.resource.step();
        let largest = request.saturating_mul(ratio) / 1_000;
        let mut limit = limit.min(self.resource.round_down(largest));
        if exceeds(request, limit, ratio) {
            limit = limit.saturating_sub(step);
        }
        limit.max(request)
    }

    /// Returns the admissible request closest to `request`.
    pub(super) fn fit_request(&self, request: u64, limit: Option<u64>) -> u64 {
        let mut request = request.max(self.min);
        if let (Some(limit), Some(ratio @ 1..)) = (limit, self.ratio) {
            let step = self.resource.step();
            let smallest = limit.saturating_mul(1_000) / ratio;
            request = request.max(self.resource.round_down(smallest));
            if exceeds(request, limit, ratio) {
                request = request.saturating_add(step);
            }
        }
        request.min(limit.unwrap_or(self.max))
    }
}

/// Checks a ratio in floating point, as the API server does: 2007m over 1 exceeds 2.007 there.
fn exceeds(request: u64, limit: u64, ratio: u64) -> bool {
    limit as f64 / request as f64 * 1_000.0 > ratio as f64
}
