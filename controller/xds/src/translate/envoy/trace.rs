//! Envoy's OpenTelemetry tracer, for Envoy 1.40 and later.
//!
//! The tracer's config names the workload, but all Envoys share the outbound listeners. Listeners
//! are therefore translated and cached without a tracer, and each stream adds its own.

use prost::Message;
use xds_api::envoy::config::core::v3::grpc_service::{EnvoyGrpc, TargetSpecifier};
use xds_api::envoy::config::core::v3::{
    GrpcService, HeaderValue, TrafficDirection, TypedExtensionConfig,
};
use xds_api::envoy::config::listener::v3::{Listener, filter};
use xds_api::envoy::config::trace::v3::OpenTelemetryConfig;
use xds_api::envoy::config::trace::v3::tracing::{Http as Provider, http::ConfigType};
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::{
    HttpConnectionManager, RequestIdExtension, http_connection_manager::Tracing,
};
use xds_api::envoy::extensions::request_id::uuid::v3::UuidRequestIdConfig;
use xds_api::envoy::extensions::tracers::opentelemetry::resource_detectors::v3::StaticConfigResourceDetectorConfig;
use xds_api::envoy::extensions::tracers::opentelemetry::samplers::v3::{
    ParentBasedSamplerConfig, TraceIdRatioBasedSamplerConfig,
};
use xds_api::envoy::r#type::tracing::v3::{CustomTag, custom_tag};
use xds_api::envoy::r#type::v3::FractionalPercent;
use xds_api::envoy::r#type::v3::fractional_percent::DenominatorType;
use xds_api::otlp::{EXPORT_TIMEOUT, EXPORT_TRACEPARENT};

use super::collector_cluster;
use crate::names::ServicePortRef;
use crate::translate::messages::{
    HTTP_CONNECTION_MANAGER, boolean, extension, pack, proto_duration, uint32,
};
use crate::translate::workload::trace::SERVICE_NAME;
use crate::translate::{TranslatedResource, WorkloadTracing};

const TRACER: &str = "envoy.tracers.opentelemetry";
const METHOD: &str = "%REQ(:METHOD)%";

/// OpenTelemetry's attributes, with their format strings. Envoy sets older names by itself.
const COMMON_TAGS: [(&str, &str); 2] = [
    ("http.request.method", METHOD),
    // Empty on an attempt's span. `%RESPONSE_CODE%` would be 0 there if the attempt is retried.
    ("http.response.status_code", "%RESP(:STATUS)%"),
];
const INBOUND_TAGS: [(&str, &str); 5] = [
    ("url.path", "%PATH(NQ:PATH):512%"),
    ("url.scheme", "http"),
    (
        "client.address",
        "%DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT%",
    ),
    ("user_agent.original", "%REQ(USER-AGENT):512%"),
    ("maille.peer", "%DOWNSTREAM_PEER_URI_SAN%"),
];
const OUTBOUND_TAGS: [(&str, &str); 6] = [
    (
        "url.full",
        "http://%REQ(:AUTHORITY):256%%PATH(NQ:PATH):256%",
    ),
    (
        "network.peer.address",
        "%UPSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%",
    ),
    ("network.peer.port", "%UPSTREAM_REMOTE_PORT%"),
    ("maille.route", "%ROUTE_NAME%"),
    ("maille.backend", "%UPSTREAM_CLUSTER_RAW%"),
    ("maille.peer", "%UPSTREAM_PEER_URI_SAN%"),
];

/// Returns a listener with the workload's tracer in every HTTP connection manager, or `None` if the
/// listener has none.
pub(crate) fn with_tracing(
    shared: &TranslatedResource,
    tracing: &WorkloadTracing,
) -> Option<TranslatedResource> {
    let mut listener = Listener::decode(shared.resource.body().clone()).ok()?;
    let is_outbound = listener.traffic_direction == TrafficDirection::Outbound as i32;
    let mut is_changed = false;
    let chains = listener.filter_chains.iter_mut();
    for network_filter in chains.flat_map(|chain| &mut chain.filters) {
        if network_filter.name == HTTP_CONNECTION_MANAGER
            && let Some(filter::ConfigType::TypedConfig(config)) = &mut network_filter.config_type
        {
            let mut manager = HttpConnectionManager::decode(config.value.clone()).ok()?;
            manager.tracing = Some(manager_tracing(tracing, is_outbound));
            manager.request_id_extension = Some(ignore_request_id());
            *config = pack(&manager);
            is_changed = true;
        }
    }
    let name = shared.resource.name().clone();
    is_changed.then(|| TranslatedResource::new(name, &listener, shared.links.to_vec()))
}

fn manager_tracing(tracing: &WorkloadTracing, is_outbound: bool) -> Tracing {
    let tags: &[(&str, &str)] = if is_outbound {
        &OUTBOUND_TAGS
    } else {
        &INBOUND_TAGS
    };
    let custom_tag = |&(tag, value): &(&str, &str)| CustomTag {
        tag: tag.to_owned(),
        r#type: Some(custom_tag::Type::Value(value.to_owned())),
    };
    Tracing {
        // Envoy's own `http.url` would contain the query.
        max_path_tag_length: uint32(0),
        custom_tags: COMMON_TAGS.iter().chain(tags).map(custom_tag).collect(),
        provider: Some(provider(tracing)),
        spawn_upstream_span: boolean(is_outbound),
        operation: METHOD.to_owned(),
        upstream_operation: METHOD.to_owned(),
    }
}

/// Builds the tracer. All listeners have the same config, so Envoy creates only one.
fn provider(tracing: &WorkloadTracing) -> Provider {
    let detector = StaticConfigResourceDetectorConfig {
        attributes: tracing.resource.clone(),
    };
    let detector_name = format!("{TRACER}.resource_detectors.static_config");
    let service_name = tracing.resource.get(SERVICE_NAME);
    let config = OpenTelemetryConfig {
        grpc_service: Some(collector_service(&tracing.collector)),
        service_name: service_name.cloned().unwrap_or_default(),
        resource_detectors: vec![extension(&detector_name, pack(&detector))],
        sampler: Some(sampler(tracing.sampled_per_million)),
    };
    Provider {
        name: TRACER.to_owned(),
        config_type: Some(ConfigType::TypedConfig(pack(&config))),
    }
}

fn collector_service(collector: &ServicePortRef) -> GrpcService {
    let ServicePortRef { service, port } = collector;
    GrpcService {
        target_specifier: Some(TargetSpecifier::EnvoyGrpc(EnvoyGrpc {
            cluster_name: collector_cluster(collector),
            authority: format!("{}.{}:{port}", service.name, service.namespace),
            retry_policy: None,
        })),
        timeout: Some(proto_duration(EXPORT_TIMEOUT)),
        initial_metadata: vec![HeaderValue {
            key: "traceparent".to_owned(),
            value: EXPORT_TRACEPARENT.to_owned(),
            ..Default::default()
        }],
    }
}

/// Builds a sampler that follows the caller's decision, and otherwise selects this share.
fn sampler(per_million: u32) -> TypedExtensionConfig {
    let ratio = TraceIdRatioBasedSamplerConfig {
        sampling_percentage: Some(FractionalPercent {
            numerator: per_million,
            denominator: DenominatorType::Million as i32,
        }),
    };
    let ratio_name = format!("{TRACER}.samplers.trace_id_ratio_based");
    let config = ParentBasedSamplerConfig {
        wrapped_sampler: Some(extension(&ratio_name, pack(&ratio))),
    };
    extension(&format!("{TRACER}.samplers.parent_based"), pack(&config))
}

/// Makes tracing independent of `x-request-id`. By default, Envoy starts no trace for a request
/// without that header, and writes its sampling decision into the header.
fn ignore_request_id() -> RequestIdExtension {
    let config = UuidRequestIdConfig {
        pack_trace_reason: boolean(false),
        use_request_id_for_trace_sampling: boolean(false),
    };
    RequestIdExtension {
        typed_config: Some(pack(&config)),
    }
}
