//! The TLS server config of a listener: certificate selection, ALPN, session resumption and the
//! validation of client certificates.

use proxy_rules::snapshot::{ClientValidation, GatewayListener, ListenerProtocol};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::client::verify_server_name;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{Ticketer, default_provider};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{
    ClientHello, NoServerSessionStorage, ParsedCertificate, ProducesTickets, ResolvesServerCert,
    WebPkiClientVerifier,
};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, NamedGroup, RootCertStore,
    ServerConfig, SignatureScheme,
};
use std::ops::RangeInclusive;
use std::sync::{Arc, LazyLock, OnceLock};

pub(super) const HTTP2_ALPN: &[u8] = b"h2";
/// The protocols of an HTTPS listener, in order of preference.
const HTTP_ALPN: [&[u8]; 3] = [HTTP2_ALPN, b"http/1.1", b"http/1.0"];

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| Arc::new(default_provider()));

/// The groups for a key exchange. rustls prefers P-384 to X25519 and P-256, although clients send
/// no key for it at first. That would cost them a round trip, and the gateway far more CPU time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum KeyExchange {
    WithoutP384,
    Any,
}

impl KeyExchange {
    /// Leaves out P-384, unless the client may need it.
    pub(super) fn for_client(hello: &ClientHello<'_>) -> Self {
        let offered = hello.named_groups().unwrap_or_default();
        if offered.contains(&NamedGroup::X25519) || offered.contains(&NamedGroup::secp256r1) {
            Self::WithoutP384
        } else {
            Self::Any
        }
    }

    fn provider(self) -> Arc<CryptoProvider> {
        let mut provider = default_provider();
        if self == Self::WithoutP384 {
            let groups = &mut provider.kx_groups;
            groups.retain(|it| it.name() != NamedGroup::secp384r1);
        }
        Arc::new(provider)
    }
}

/// The keys of session tickets, which rustls rotates. A ticket is valid on every worker and across
/// config changes, but only for its SNI.
#[derive(Debug, Default)]
pub(super) struct TicketKeys(OnceLock<Option<Arc<dyn ProducesTickets>>>);

/// Builds the config of a listener that terminates TLS.
pub(super) fn server_config(
    listener: &GatewayListener,
    validation: Option<&ClientValidation>,
    tickets: &TicketKeys,
    exchange: KeyExchange,
) -> Result<Arc<ServerConfig>, Error> {
    let is_https = listener.protocol == ListenerProtocol::Https;
    let validation = validation.filter(|_| is_https);
    let builder = ServerConfig::builder_with_provider(exchange.provider());
    let builder = if listener.requires_tls13 {
        builder.with_protocol_versions(&[&rustls::version::TLS13])?
    } else {
        builder.with_safe_default_protocol_versions()?
    };
    let builder = match validation {
        Some(it) => builder.with_client_cert_verifier(Arc::new(ClientValidator::new(it))),
        None => builder.with_no_client_auth(),
    };
    let keys = listener.certificates.iter();
    let keys = keys.filter_map(|it| it.certified_key().cloned());
    let keys = keys.map(ServedCertificate::new).collect();
    let mut config = builder.with_cert_resolver(Arc::new(CertificateSelector(keys)));
    if is_https {
        config.alpn_protocols = HTTP_ALPN.map(<[u8]>::to_vec).into();
    }
    config.session_storage = Arc::new(NoServerSessionStorage {});
    // A resumed session would skip the validation of the client's certificate.
    match tickets.0.get_or_init(|| Ticketer::new().ok()) {
        Some(ticketer) if validation.is_none() => config.ticketer = ticketer.clone(),
        _ => config.send_tls13_tickets = 0,
    }
    Ok(Arc::new(config))
}

/// The certificates of a listener, in order of preference.
#[derive(Debug)]
struct CertificateSelector(Vec<ServedCertificate>);

#[derive(Debug)]
struct ServedCertificate {
    certified: Arc<CertifiedKey>,
    /// In seconds since the Unix epoch. `None` if the certificate cannot be parsed.
    validity: Option<RangeInclusive<i64>>,
}

impl ServedCertificate {
    fn new(certified: Arc<CertifiedKey>) -> Self {
        let leaf = certified.cert.first();
        let parsed = leaf.and_then(|der| x509_parser::parse_x509_certificate(der).ok());
        let validity = parsed.map(|(_, it)| {
            it.validity().not_before.timestamp()..=it.validity().not_after.timestamp()
        });
        Self {
            certified,
            validity,
        }
    }
}

impl ResolvesServerCert for CertificateSelector {
    /// Returns the first certificate that the client supports. Prefers one that has its SNI, and
    /// then one that is valid now.
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if let [only] = self.0.as_slice() {
            return Some(only.certified.clone());
        }
        let (schemes, all) = (hello.signature_schemes(), self.0.iter());
        let supported = all.filter(|it| it.certified.key.choose_scheme(schemes).is_some());
        let name = hello.server_name().unwrap_or_default();
        let now = jiff::Timestamp::now().as_second();
        let best = supported.min_by_key(|it| {
            let is_valid = it.validity.as_ref().is_some_and(|it| it.contains(&now));
            (!has_name(&it.certified, name), !is_valid)
        });
        best.map(|it| it.certified.clone())
    }
}

fn has_name(certificate: &CertifiedKey, name: &str) -> bool {
    let leaf = certificate.cert.first().map(ParsedCertificate::try_from);
    match (leaf, ServerName::try_from(name)) {
        (Some(Ok(leaf)), Ok(name)) => verify_server_name(&leaf, &name).is_ok(),
        _ => false,
    }
}

/// The verifier of the client certificates of a listener.
#[derive(Debug)]
pub(super) struct ClientValidator {
    /// `None` if there is no usable root, or a revocation list is invalid.
    verifier: Option<Arc<dyn ClientCertVerifier>>,
    is_optional: bool,
}

impl ClientValidator {
    pub(super) fn new(validation: &ClientValidation) -> Self {
        let mut roots = RootCertStore::empty();
        let listed = validation.roots.iter();
        roots.add_parsable_certificates(listed.map(|der| CertificateDer::from(der.as_slice())));
        let provider = Arc::clone(&PROVIDER);
        let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
        let crls = validation.crls.iter().map(|der| der.clone().into());
        // Not every trusted CA has a list.
        let builder = builder.with_crls(crls).allow_unknown_revocation_status();
        Self {
            verifier: builder.build().ok(),
            is_optional: validation.accepts_any_handshake(),
        }
    }

    /// Returns whether `chain` leads to a root, even if the listener accepts any client.
    pub(super) fn verifies(self, chain: &[CertificateDer<'_>]) -> bool {
        let strict = Self {
            is_optional: false,
            ..self
        };
        strict.accepts(chain)
    }

    /// Returns whether a client that presented `chain` in an earlier handshake is accepted now.
    pub(super) fn accepts(&self, chain: &[CertificateDer<'_>]) -> bool {
        match chain.split_first() {
            Some((leaf, rest)) => self.verify_client_cert(leaf, rest, UnixTime::now()).is_ok(),
            None => self.is_optional,
        }
    }
}

impl ClientCertVerifier for ClientValidator {
    fn client_auth_mandatory(&self) -> bool {
        !self.is_optional
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        match &self.verifier {
            Some(verifier) => verifier.root_hint_subjects(),
            None => &[],
        }
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match &self.verifier {
            // Policies and backends get the certificate only if it also passes `verifies`.
            _ if self.is_optional => Ok(ClientCertVerified::assertion()),
            Some(verifier) => verifier.verify_client_cert(leaf, intermediates, now),
            None => Err(CertificateError::UnknownIssuer.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &PROVIDER.signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, leaf, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &PROVIDER.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, leaf, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = &PROVIDER.signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}
