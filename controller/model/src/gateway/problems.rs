//! The problems of listeners and of the certificates that they serve.

use rustls_pki_types::{CertificateDer, ServerName};
use x509_parser::parse_x509_certificate;

use super::{Certificate, ClientValidation, ResolvedListener};

/// The longest advance warning of an expiry. ACME clients renew a certificate of 90 days earlier.
const MAX_WARNING_SECONDS: i64 = 14 * 24 * 3_600;
/// A short-lived certificate gets its warning in this last part of its lifetime.
const WARNING_FRACTION: i64 = 6;

/// A certificate that needs attention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateProblem {
    /// Whether clients reject every certificate of the listener.
    pub fails_traffic: bool,
    /// The problem and how to fix it.
    pub message: String,
}

impl ResolvedListener {
    /// Returns why no client can use a listener that owns its hostname. One that waits for its
    /// first certificate by ACME has a condition of its own.
    pub fn outage(&self) -> Option<String> {
        let has_no_roots =
            |it: &ClientValidation| it.roots.is_empty() && !it.allow_insecure_fallback;
        let is_down = !self.is_served || self.client_validation.as_ref().is_some_and(has_no_roots);
        let mut conditions = self.conditions.iter();
        let cause = conditions.find(|it| it.kind == "ResolvedRefs" && !it.is_true)?;
        (is_down && self.owns_hostname && self.acme.is_none()).then(|| {
            format!(
                "the listener `{}` serves no client: {}",
                self.id, cause.message
            )
        })
    }

    /// Returns the problem with the listener's certificates at `now`, in Unix seconds.
    pub fn certificate_problem(&self, now: i64) -> Option<CertificateProblem> {
        let all = self.certificates.iter().filter(|_| self.is_served);
        let problems: Vec<_> = all
            .filter_map(|it| Some((&it.name, problem(it, &self.hostname, now)?)))
            .collect();
        let invalid = problems
            .iter()
            .filter(|(_, (is_valid, _))| !is_valid)
            .count();
        let (secret, (_, text)) = problems
            .into_iter()
            .min_by_key(|(_, (is_valid, _))| *is_valid)?;
        let id = &self.id;
        let remedy = match self.acme {
            Some(_) => "see its condition `CertificateReady`".to_owned(),
            None => format!("update the Secret {secret}"),
        };
        Some(CertificateProblem {
            fails_traffic: invalid == self.certificates.len(),
            message: format!("a certificate of the listener `{id}` {text}; {remedy}"),
        })
    }
}

/// Returns whether a leaf is valid at `now`, and its problem. The dates of intermediates do not
/// count, because clients may know another path to a root.
fn problem(certificate: &Certificate, hostname: &str, now: i64) -> Option<(bool, String)> {
    let chain = certificate.spec().chain();
    let (_, leaf) = parse_x509_certificate(chain.first()?).ok()?;
    let validity = leaf.validity();
    let (start, end) = (
        validity.not_before.timestamp(),
        validity.not_after.timestamp(),
    );
    let time = |seconds: i64| jiff::Timestamp::from_second(seconds).unwrap_or_default();
    let warning = MAX_WARNING_SECONDS.min((end - start) / WARNING_FRACTION);
    if now > end {
        Some((false, format!("expired at {}", time(end))))
    } else if now < start {
        Some((false, format!("is not valid before {}", time(start))))
    } else if end - now < warning {
        Some((true, format!("expires at {}", time(end))))
    } else {
        defect(&chain, hostname).map(|text| (true, text))
    }
}

/// Returns why clients may reject a chain at any time.
fn defect(chain: &[CertificateDer<'_>], hostname: &str) -> Option<String> {
    let parsed = chain
        .iter()
        .map(|der| Some(parse_x509_certificate(der).ok()?.1));
    let Some(parsed) = parsed.collect::<Option<Vec<_>>>() else {
        return Some("has a damaged intermediate".to_owned());
    };
    let (leaf, intermediates) = parsed.split_first()?;
    if !intermediates.is_empty() && intermediates.iter().all(|it| it.subject() != leaf.issuer()) {
        return Some(format!("lacks its issuer `{}` in the chain", leaf.issuer()));
    }
    // A wildcard listener may have a certificate for each of its hosts.
    let name = ServerName::try_from(hostname).ok()?;
    let leaf = webpki::EndEntityCert::try_from(chain.first()?).ok()?;
    let mismatch = leaf.verify_is_valid_for_subject_name(&name).err();
    mismatch.map(|_| format!("is not valid for `{hostname}`"))
}
