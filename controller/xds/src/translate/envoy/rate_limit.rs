//! The local rate limit filters of one workload port: those that enforce, and one for audit mode.
//! They are served by ECDS, so that a change does not drain the listener.
//!
//! Envoy keeps a token even if a later bucket of the filter is empty. The totals have their own
//! filter after the others, so that one client's rejected requests do not use them up.
//!
//! Envoy's descriptors cannot read the path without its query, or the peer's identity, and they
//! take the client's address from `x-forwarded-for`. A filter before them therefore puts these
//! values into headers, and a filter after them removes the headers.

mod claims;
mod spellings;
mod descriptors;

use std::sync::Arc;
use std::time::Duration;

use prost::Name as MessageName;
use xds_api::envoy::config::common::mutation_rules::v3::HeaderMutation;
use xds_api::envoy::config::common::mutation_rules::v3::header_mutation::Action;
use xds_api::envoy::config::core::v3::header_value_option::HeaderAppendAction;
use xds_api::envoy::config::core::v3::{HeaderValue, HeaderValueOption, RuntimeFractionalPercent};
use xds_api::envoy::extensions::filters::http::header_mutation::v3 as mutation;
use xds_api::envoy::extensions::filters::http::local_ratelimit::v3::LocalRateLimit;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::HttpFilter;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::http_filter::ConfigType;
use xds_api::envoy::r#type::v3::{FractionalPercent, TokenBucket};
use xds_api::maille::v1;
use xds_api::type_url::TypeUrl;

use super::{chain, envoy_instance};
use crate::names::{LimitStage, RateLimitName};
use crate::translate::messages::{boolean, extension, http_filter, pack, proto_duration, uint32};
use crate::translate::rate_limits::WorkloadLimits;
use crate::translate::{ResourceRef, TranslatedResource};
use controller_model::{Mesh, Name};

const PATH_HEADER: &str = "maille-limit-path";
const ADDRESS_HEADER: &str = "maille-limit-address";
const IDENTITY_HEADER: &str = "maille-limit-identity";
/// The temporary headers. No value may be empty, or Envoy would keep the client's own header.
const HEADERS: [(&str, &str); 3] = [
    (PATH_HEADER, "%PATH(NQ:PATH)%"),
    (
        ADDRESS_HEADER,
        "%DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT%",
    ),
    (IDENTITY_HEADER, "id:%DOWNSTREAM_PEER_URI_SAN%"),
];
/// The keys of one limit that Envoy retains, as many as the native proxy does at least.
const MAX_KEYS: u32 = 10_000;

/// Builds the HTTP filters that follow authorization. An Envoy before 1.40 may ignore or reject
/// parts of the config, so it must not get them.
pub(super) fn filters(workload: &Name, port: u16) -> Vec<HttpFilter> {
    let set = HEADERS.map(|(key, value)| {
        Action::Append(HeaderValueOption {
            header: Some(HeaderValue {
                key: key.to_owned(),
                value: value.to_owned(),
                ..Default::default()
            }),
            append: None,
            append_action: HeaderAppendAction::OverwriteIfExistsOrAdd as i32,
        })
    });
    let remove = HEADERS.map(|(key, _)| Action::Remove(key.to_owned()));
    let mut filters = vec![mutation_filter("maille.limit.set_keys", set)];
    filters.extend(names(workload, port).map(|name| HttpFilter {
        name,
        config_type: Some(ConfigType::ConfigDiscovery(chain::ecds_source(
            LocalRateLimit::type_url(),
        ))),
    }));
    filters.push(mutation_filter("maille.limit.remove_keys", remove));
    filters
}

/// Returns the resources that [`filters`] refers to.
pub(super) fn links(workload: &Name, port: u16) -> Vec<ResourceRef> {
    let names = names(workload, port);
    names.map(|name| (TypeUrl::Extension, name.into())).into()
}

/// Returns the names of all filters, so that no policy changes the listener.
fn names(workload: &Name, port: u16) -> [String; LimitStage::ALL.len()] {
    let name = |stage| RateLimitName {
        workload: workload.clone(),
        port,
        stage,
    };
    LimitStage::ALL.map(|stage| name(stage).to_string())
}

/// Translates one filter. It exists even without policies, because a draining listener may use it.
pub(super) fn translate(mesh: &Mesh, name: Arc<str>) -> Option<TranslatedResource> {
    let filter = RateLimitName::parse(&name)?;
    envoy_instance(mesh, &filter.workload)?.port(filter.port)?;
    let limits = WorkloadLimits::new(mesh, &filter.workload);
    let is_audit = filter.stage == LimitStage::Audit;
    let mut config = LocalRateLimit {
        // The agent exports both enforcing filters as one counter.
        stat_prefix: RateLimitName {
            stage: if is_audit {
                LimitStage::Audit
            } else {
                LimitStage::Enforce
            },
            ..filter.clone()
        }
        .to_string(),
        // Envoy requires a default bucket. This one never runs out.
        token_bucket: Some(TokenBucket {
            max_tokens: u32::MAX,
            tokens_per_fill: uint32(u32::MAX),
            fill_interval: Some(proto_duration(Duration::from_secs(1))),
        }),
        always_consume_default_token_bucket: boolean(false),
        filter_enabled: Some(all_requests()),
        filter_enforced: (!is_audit).then(all_requests),
        rate_limited_as_resource_exhausted: true,
        enable_retry_after_header: true,
        max_dynamic_descriptors: uint32(MAX_KEYS),
        descriptors: Vec::new(),
        rate_limits: Vec::new(),
    };
    let policies = limits.for_port(filter.port);
    for policy in policies.filter(|policy| policy.audit == is_audit) {
        let is_included = |limit: &v1::RateLimit| {
            let is_total = limit.key() == v1::rate_limit::Key::None;
            is_audit || is_total == (filter.stage == LimitStage::Total)
        };
        descriptors::add_policy(&mut config, policy, is_included);
    }
    if config.descriptors.is_empty() {
        return Some(unlimited(name));
    }
    Some(resource(name, &config))
}

/// Builds a filter that passes all requests.
pub(super) fn unlimited(name: Arc<str>) -> TranslatedResource {
    let config = LocalRateLimit {
        stat_prefix: name.to_string(),
        ..LocalRateLimit::default()
    };
    resource(name, &config)
}

fn resource(name: Arc<str>, config: &LocalRateLimit) -> TranslatedResource {
    let config = extension(&name, pack(config));
    TranslatedResource::leaf(name, &config)
}

fn all_requests() -> RuntimeFractionalPercent {
    RuntimeFractionalPercent {
        default_value: Some(FractionalPercent {
            numerator: 100,
            ..FractionalPercent::default()
        }),
    }
}

fn mutation_filter(name: &str, actions: [Action; HEADERS.len()]) -> HttpFilter {
    let mutations = actions.map(|action| HeaderMutation {
        action: Some(action),
    });
    let config = mutation::HeaderMutation {
        mutations: Some(mutation::Mutations {
            request_mutations: mutations.into(),
        }),
    };
    http_filter(name, pack(&config))
}
