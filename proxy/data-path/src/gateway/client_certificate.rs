//! The certificate of a gateway's client, as policies and backends get it.

use super::termination::ClientValidator;
use http::header::LOCATION;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use proxy_rules::edge::headers::{has_prefix, strip};
use proxy_rules::policy::CertificateNames;
use proxy_rules::snapshot::{CertificateHeaders, ClientValidation};
use proxy_wire::http::Body;
use rustls::pki_types::CertificateDer;
use std::sync::{Arc, OnceLock};
use xds_api::runtime::pem;

/// The headers are those of ingress-nginx, so that applications need no change.
const HEADER_PREFIX: &str = "ssl-client-";
const VERIFY: HeaderName = HeaderName::from_static("ssl-client-verify");
const SUBJECT: HeaderName = HeaderName::from_static("ssl-client-subject-dn");
const ISSUER: HeaderName = HeaderName::from_static("ssl-client-issuer-dn");
const CERTIFICATE: HeaderName = HeaderName::from_static("ssl-client-cert");
/// The bytes that are percent-encoded in `CERTIFICATE`.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-');

/// A certificate that a client has presented.
#[derive(Debug)]
pub(super) struct ClientCertificate {
    /// `None` unless the certificate leads to a root of `validation`.
    pub(super) names: Option<CertificateNames>,
    validation: Arc<ClientValidation>,
    leaf: CertificateDer<'static>,
    escaped_pem: OnceLock<String>,
}

/// The certificate of one connection, which is verified again when its roots change.
#[derive(Debug, Default)]
pub(super) struct CertificateCache(Mutex<Option<Arc<ClientCertificate>>>);

impl CertificateCache {
    /// Returns `None` if the chain is empty. The listener must have accepted it under `validation`.
    pub(super) fn get(
        &self,
        chain: &[CertificateDer<'static>],
        validation: &Arc<ClientValidation>,
    ) -> Option<Arc<ClientCertificate>> {
        let leaf = chain.first()?;
        let mut cached = self.0.lock();
        cached.take_if(|it| !Arc::ptr_eq(&it.validation, validation));
        let verify = || {
            let is_verified = !validation.accepts_any_handshake()
                || ClientValidator::new(validation).verifies(chain);
            Arc::new(ClientCertificate {
                names: is_verified.then(|| CertificateNames::parse(leaf)).flatten(),
                validation: validation.clone(),
                leaf: leaf.clone(),
                escaped_pem: OnceLock::new(),
            })
        };
        Some(cached.get_or_insert_with(verify).clone())
    }
}

/// Returns the response for a client that has completed the handshake only because its listener has
/// an error page.
pub(super) fn redirect_to_error_page(
    validation: &ClientValidation,
    certificate: Option<&ClientCertificate>,
) -> Option<Response<Body>> {
    let url = validation.error_page.as_ref()?;
    if certificate.map_or(validation.allow_insecure_fallback, |it| it.names.is_some()) {
        return None;
    }
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::FOUND;
    let location = HeaderValue::from_bytes(url.as_bytes()).ok();
    response
        .headers_mut()
        .extend(location.map(|it| (LOCATION, it)));
    Some(response)
}

/// Replaces the `ssl-client-*` headers of a request, in every spelling.
pub(super) fn set_certificate_headers(
    headers: &mut HeaderMap,
    certificate: Option<&ClientCertificate>,
    parts: CertificateHeaders,
) {
    if parts == CertificateHeaders::None {
        return;
    }
    strip(headers, |name| has_prefix(name, HEADER_PREFIX));
    let mut set = |name: HeaderName, text: &str| {
        let value = HeaderValue::from_str(text).expect("names and escaped PEM are visible ASCII");
        headers.insert(name, value);
    };
    let Some(certificate) = certificate else {
        return set(VERIFY, "NONE");
    };
    let Some(names) = &certificate.names else {
        return set(VERIFY, "FAILED:unable to verify the certificate");
    };
    set(VERIFY, "SUCCESS");
    set(SUBJECT, &names.subject);
    set(ISSUER, &names.issuer);
    if parts == CertificateHeaders::Certificate {
        let encode =
            || utf8_percent_encode(&pem::certificate(&certificate.leaf), ESCAPED).to_string();
        set(CERTIFICATE, certificate.escaped_pem.get_or_init(encode));
    }
}
