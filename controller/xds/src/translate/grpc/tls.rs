//! Mutual TLS for gRPC. The agent writes the key, certificate and roots to files, which the
//! application's bootstrap declares as one certificate provider.

use std::collections::BTreeSet;

use xds_api::envoy::config::core::v3::TransportSocket;
use xds_api::envoy::extensions::transport_sockets::tls::v3::common_tls_context::{
    CombinedCertificateValidationContext, ValidationContextType,
};
use xds_api::envoy::extensions::transport_sockets::tls::v3::{
    CertificateProviderPluginInstance, CertificateValidationContext, CommonTlsContext,
    DownstreamTlsContext, UpstreamTlsContext,
};
use xds_api::envoy::r#type::matcher::v3::StringMatcher;

use crate::translate::messages::{TLS_SOCKET, boolean, exact_matcher, transport_socket};

/// The certificate provider instance that `maille grpc bootstrap` configures.
const PROVIDER: &str = "maille";

/// Builds the client socket for meshed endpoints. It sends the endpoint's host name as SNI and
/// requires one of `identities`.
pub(super) fn upstream(identities: BTreeSet<String>) -> TransportSocket {
    let names = identities.into_iter().map(exact_matcher).collect();
    let context = UpstreamTlsContext {
        common_tls_context: Some(common_context(names)),
        auto_host_sni: true,
        ..Default::default()
    };
    transport_socket(TLS_SOCKET, &context)
}

/// Builds the server socket. gRPC accepts no SAN matchers here, but another mesh's certificates do
/// not chain to these roots.
///
/// A client certificate is always required. Otherwise grpc-go does not request one, and a denied
/// identity would get in anonymously.
pub(super) fn downstream() -> TransportSocket {
    let context = DownstreamTlsContext {
        common_tls_context: Some(common_context(Vec::new())),
        require_client_certificate: boolean(true),
        ..Default::default()
    };
    transport_socket(TLS_SOCKET, &context)
}

/// Builds the common TLS context. gRPC NACKs nearly every other field.
fn common_context(names: Vec<StringMatcher>) -> CommonTlsContext {
    let provider = || {
        Some(CertificateProviderPluginInstance {
            instance_name: PROVIDER.to_owned(),
        })
    };
    let validation = CertificateValidationContext {
        match_subject_alt_names: names,
        ca_certificate_provider_instance: provider(),
        ..Default::default()
    };
    let validation = CombinedCertificateValidationContext {
        default_validation_context: Some(validation),
        ..Default::default()
    };
    CommonTlsContext {
        tls_certificate_provider_instance: provider(),
        validation_context_type: Some(ValidationContextType::CombinedValidationContext(validation)),
        ..Default::default()
    }
}
