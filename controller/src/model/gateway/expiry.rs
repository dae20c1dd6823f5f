//! The validity of the certificates that listeners serve.

use super::{Certificate, ResolvedListener};

/// The longest advance warning of an expiry. ACME clients renew a certificate of 90 days earlier.
const MAX_WARNING_SECONDS: i64 = 14 * 24 * 3_600;
/// A short-lived certificate gets its warning in this last part of its lifetime.
const WARNING_FRACTION: i64 = 6;

/// A certificate that needs attention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CertificateProblem {
    /// Whether clients reject every certificate of the listener.
    pub fails_traffic: bool,
    /// The problem and how to fix it.
    pub message: String,
}

impl ResolvedListener {
    /// Returns the problem with the listener's certificates at `now`, in Unix seconds.
    pub(crate) fn certificate_problem(&self, now: i64) -> Option<CertificateProblem> {
        let all = self.certificates.iter().filter(|_| self.is_served);
        let problems: Vec<_> = all
            .filter_map(|it| Some((&it.name, problem(it, now)?)))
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
            None => format!("renew the Secret {secret}"),
        };
        Some(CertificateProblem {
            fails_traffic: invalid == self.certificates.len(),
            message: format!("a certificate of the listener `{id}` {text}; {remedy}"),
        })
    }
}

/// Returns whether a leaf is valid at `now`, and its problem. Intermediates do not count,
/// because clients may know another path to a root.
fn problem(certificate: &Certificate, now: i64) -> Option<(bool, String)> {
    let chain = certificate.spec().chain();
    let (_, leaf) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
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
    } else {
        (end - now < warning).then(|| (true, format!("expires at {}", time(end))))
    }
}
