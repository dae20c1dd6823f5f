//! Mutual TLS transport sockets for Envoy. Its certificate comes from the local agent, and its
//! validation contexts come by ADS.

use std::time::Duration;

use xds_api::envoy::config::core::v3::api_config_source::ApiType;
use xds_api::envoy::config::core::v3::config_source::ConfigSourceSpecifier;
use xds_api::envoy::config::core::v3::grpc_service::{EnvoyGrpc, TargetSpecifier};
use xds_api::envoy::config::core::v3::{
    ApiConfigSource, ApiVersion, BackoffStrategy, ConfigSource, GrpcService, RetryPolicy,
    TransportSocket,
};
use xds_api::envoy::extensions::transport_sockets::raw_buffer::v3::RawBuffer;
use xds_api::envoy::extensions::transport_sockets::tls::v3::common_tls_context::{
    CombinedCertificateValidationContext, ValidationContextType,
};
use xds_api::envoy::extensions::transport_sockets::tls::v3::downstream_tls_context::SessionTicketKeysType;
use xds_api::envoy::extensions::transport_sockets::tls::v3::subject_alt_name_matcher::SanType;
use xds_api::envoy::extensions::transport_sockets::tls::v3::tls_parameters::TlsProtocol;
use xds_api::envoy::extensions::transport_sockets::tls::v3::{
    CertificateValidationContext, CommonTlsContext, DownstreamTlsContext, SdsSecretConfig,
    SubjectAltNameMatcher, TlsParameters, UpstreamTlsContext,
};
use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;

use super::chain::ads;
use crate::names::{self, AllowedPeersName};
use crate::translate::messages::{
    TLS_SOCKET, boolean, proto_duration, string_matcher, transport_socket,
};
use controller_model::{Mesh, Name};

/// The local agent's cluster, which every bootstrap defines.
const AGENT_CLUSTER: &str = "agent";
/// The secret name under which the agent serves the Envoy's certificate.
const OWN_CERTIFICATE: &str = "own";
/// Backoff for reconnecting to the agent. Envoy's default grows to 30 seconds.
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// Builds the socket for connections to a service's meshed endpoints.
pub(super) fn upstream(service: &Name, alpn: &[&str]) -> TransportSocket {
    let peers = ads_secret(&names::peers_secret(service));
    let peers = ValidationContextType::ValidationContextSdsSecretConfig(peers);
    let context = UpstreamTlsContext {
        common_tls_context: Some(common_context(peers, alpn)),
        auto_host_sni: true,
        ..Default::default()
    };
    transport_socket(TLS_SOCKET, &context)
}

/// Builds a mesh port socket that accepts any certificate from this trust domain. Its later
/// names are in the secret, because a change to the listener would close connections.
pub(super) fn accept_trust_domain(mesh: &Mesh, alpn: &[&str]) -> TransportSocket {
    let in_trust_domain = CertificateValidationContext {
        match_typed_subject_alt_names: vec![domain_san(mesh.original_domain())],
        ..Default::default()
    };
    let roots = names::roots_secret(mesh.original_domain());
    let validation = CombinedCertificateValidationContext {
        default_validation_context: Some(in_trust_domain),
        validation_context_sds_secret_config: Some(ads_secret(&roots)),
    };
    let validation = ValidationContextType::CombinedValidationContext(validation);
    downstream(validation, alpn)
}

/// Builds a mesh port socket that accepts only the peers that a port's rules allow.
pub(super) fn accept_allowed_peers(callers: &AllowedPeersName, alpn: &[&str]) -> TransportSocket {
    let callers = ads_secret(&callers.to_string());
    let validation = ValidationContextType::ValidationContextSdsSecretConfig(callers);
    downstream(validation, alpn)
}

fn ads_secret(name: &str) -> SdsSecretConfig {
    SdsSecretConfig {
        name: name.to_owned(),
        sds_config: ads(),
    }
}

fn downstream(validation: ValidationContextType, alpn: &[&str]) -> TransportSocket {
    let context = DownstreamTlsContext {
        common_tls_context: Some(common_context(validation, alpn)),
        require_client_certificate: boolean(true),
        // A resumed session skips certificate verification and could outlive the certificate.
        session_ticket_keys_type: Some(SessionTicketKeysType::DisableStatelessSessionResumption(
            true,
        )),
        disable_stateful_session_resumption: true,
    };
    transport_socket(TLS_SOCKET, &context)
}

/// Builds a plaintext socket.
pub(super) fn raw_buffer() -> TransportSocket {
    transport_socket("envoy.transport_sockets.raw_buffer", &RawBuffer {})
}

/// Builds a matcher for a URI SAN, the type that holds SPIFFE IDs.
pub(super) fn uri_san(pattern: MatchPattern) -> SubjectAltNameMatcher {
    SubjectAltNameMatcher {
        san_type: SanType::Uri as i32,
        matcher: Some(string_matcher(pattern)),
    }
}

/// Builds a matcher for all SPIFFE IDs of a trust domain.
pub(super) fn domain_san(name: &str) -> SubjectAltNameMatcher {
    uri_san(MatchPattern::Prefix(format!("spiffe://{name}/")))
}

fn common_context(validation: ValidationContextType, alpn: &[&str]) -> CommonTlsContext {
    let version = TlsProtocol::TlSv13 as i32;
    CommonTlsContext {
        tls_params: Some(TlsParameters {
            tls_minimum_protocol_version: version,
            tls_maximum_protocol_version: version,
        }),
        tls_certificate_sds_secret_configs: vec![SdsSecretConfig {
            name: OWN_CERTIFICATE.to_owned(),
            sds_config: Some(agent_source()),
        }],
        validation_context_type: Some(validation),
        alpn_protocols: alpn.iter().map(|&protocol| protocol.to_owned()).collect(),
        ..Default::default()
    }
}

fn agent_source() -> ConfigSource {
    let retry = RetryPolicy {
        retry_back_off: Some(BackoffStrategy {
            base_interval: Some(proto_duration(INITIAL_BACKOFF)),
            max_interval: Some(proto_duration(MAX_BACKOFF)),
        }),
    };
    let service = GrpcService {
        target_specifier: Some(TargetSpecifier::EnvoyGrpc(EnvoyGrpc {
            cluster_name: AGENT_CLUSTER.to_owned(),
            retry_policy: Some(retry),
            ..Default::default()
        })),
        ..Default::default()
    };
    let source = ApiConfigSource {
        api_type: ApiType::DeltaGrpc as i32,
        transport_api_version: ApiVersion::V3 as i32,
        grpc_services: vec![service],
    };
    ConfigSource {
        config_source_specifier: Some(ConfigSourceSpecifier::ApiConfigSource(source)),
        // Wait indefinitely for the certificate before serving.
        initial_fetch_timeout: Some(proto_duration(Duration::ZERO)),
        resource_api_version: ApiVersion::V3 as i32,
    }
}
