//! The TLS that Envoy originates under a `BackendTLSPolicy`.

use xds_api::envoy::config::core::v3::{DataSource, TransportSocket, data_source};
use xds_api::envoy::extensions::transport_sockets::tls::v3::subject_alt_name_matcher::SanType;
use xds_api::envoy::extensions::transport_sockets::tls::v3::tls_parameters::TlsProtocol;
use xds_api::envoy::extensions::transport_sockets::tls::v3::{
    CertificateValidationContext, CommonTlsContext, SubjectAltNameMatcher, TlsParameters,
    UpstreamTlsContext,
};
use xds_api::runtime::pem;

use super::tls::{raw_buffer, upstream};
use crate::names::ServicePortRef;
use crate::translate::messages::{TLS_SOCKET, exact_matcher, transport_socket};
use crate::translate::upstream::external::OriginatedTls;
use controller_model::Mesh;
use controller_model::kinds::backend_tls_policy::TrustedRoots;

/// The system's root certificates in Envoy's images, and on Debian, Ubuntu and Alpine.
const SYSTEM_ROOTS: &str = "/etc/ssl/certs/ca-certificates.crt";

/// Builds the socket for the requests to the unmeshed endpoints of a Service port.
pub(super) fn unmeshed_socket(mesh: &Mesh, port: &ServicePortRef) -> TransportSocket {
    let Some(policy) = mesh.sidecar_tls_policy(&port.service, port.port) else {
        return raw_buffer();
    };
    // No unmeshed endpoint passes mTLS, so this socket fails the requests.
    let failing = || upstream(&port.service, &[]);
    let server_name = &policy.spec.validation.hostname;
    let tls = OriginatedTls::new(mesh, policy);
    let Some(mut common) = common_context(server_name, &tls) else {
        return failing();
    };
    if policy.spec.skips_verification() {
        common.validation_context = None;
    } else if tls.roots == Some(TrustedRoots::System)
        && !mesh.has_unmeshed_endpoint(&port.service, port.port)
    {
        // An Envoy that lacks the file would reject the cluster, with its meshed endpoints.
        return failing();
    }
    let context = UpstreamTlsContext {
        common_tls_context: Some(common),
        sni: server_name.clone(),
        ..Default::default()
    };
    transport_socket(TLS_SOCKET, &context)
}

/// Builds the verification of a server. Returns `None` if the policy is unusable.
pub(super) fn common_context(server_name: &str, tls: &OriginatedTls) -> Option<CommonTlsContext> {
    let specifier = match tls.roots.as_ref()? {
        TrustedRoots::System => data_source::Specifier::Filename(SYSTEM_ROOTS.to_owned()),
        TrustedRoots::Pinned(roots) => {
            let text: String = roots.iter().map(|root| pem::certificate(root)).collect();
            data_source::Specifier::InlineBytes(text.into_bytes().into())
        }
    };
    let validation = CertificateValidationContext {
        trusted_ca: Some(DataSource {
            specifier: Some(specifier),
        }),
        match_typed_subject_alt_names: accepted_names(server_name, tls),
        ..Default::default()
    };
    Some(CommonTlsContext {
        tls_params: Some(TlsParameters {
            tls_minimum_protocol_version: TlsProtocol::TlSv12 as i32,
            tls_maximum_protocol_version: TlsProtocol::TlSv13 as i32,
        }),
        validation_context: Some(validation),
        ..Default::default()
    })
}

/// Returns the subject alternative names of which the certificate needs one.
fn accepted_names(server_name: &str, tls: &OriginatedTls) -> Vec<SubjectAltNameMatcher> {
    let matcher = |san_type: SanType, name: &str| SubjectAltNameMatcher {
        san_type: san_type as i32,
        matcher: Some(exact_matcher(name)),
    };
    if tls.dns_names.is_empty() && tls.uris.is_empty() {
        return vec![matcher(SanType::Dns, server_name)];
    }
    let dns_names = tls.dns_names.iter().map(|it| matcher(SanType::Dns, it));
    let uris = tls.uris.iter().map(|it| matcher(SanType::Uri, it));
    dns_names.chain(uris).collect()
}
