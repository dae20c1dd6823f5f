//! `auth-tls-secret` and its options, which apply to whole hosts.

use serde_json::{Value, json};

use crate::annotations::Annotations;
use crate::context::{Context, Reference};
use crate::syntax::{Url, qualified_name};

const SECRET: &str = "auth-tls-secret";
const ERROR_PAGE: &str = "auth-tls-error-page";

/// The validation of a host's clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientCertificates {
    /// The `tls.options` of the listener.
    pub(crate) options: Value,
    /// The `clientCertificateHeaders` of the routes.
    pub(crate) headers: &'static str,
    /// Whether clients without a certificate are admitted.
    pub(crate) is_optional: bool,
}

impl ClientCertificates {
    pub(super) fn read(
        reader: &mut Annotations<'_>,
        namespace: &str,
        context: &Context<'_>,
    ) -> Option<Self> {
        let mode = reader.text("auth-tls-verify-client").unwrap_or("on");
        let sends_certificate = reader.flag("auth-tls-pass-certificate-to-upstream");
        if matches!(mode, "off" | "false") {
            reader.discard("auth-tls-");
            return None;
        }
        let Some((theirs, secret)) = qualified_name(reader.text(SECRET)?, namespace) else {
            let message = "name a Secret, as NAME or NAMESPACE/NAME";
            reader.findings.refuse(SECRET, message);
            return None;
        };
        let reference = Reference {
            from: ("ListenerSet", namespace),
            to: ("Secret", theirs, secret),
        };
        context
            .check_grant(reference, SECRET, reader.findings)
            .then_some(())?;
        let mut options = json!({"maille.dev/client-ca-secret": secret});
        if theirs != namespace {
            options["maille.dev/client-ca-namespace"] = json!(theirs);
        }
        // Another value stays unread, and is reported as a difference.
        let is_url = |it: &str| !it.contains('$') && Url::parse(it).is_ok();
        let has_page = reader.peek(ERROR_PAGE).is_some_and(is_url);
        if has_page {
            options["maille.dev/client-certificate-error-page"] = json!(reader.text(ERROR_PAGE));
        }
        // ingress-nginx reads any other value as `on`.
        let is_optional = matches!(mode, "optional" | "optional_no_ca");
        if is_optional {
            options["maille.dev/client-certificate-optional"] = json!("true");
        }
        if mode == "optional_no_ca" {
            let message = "backends get only a certificate that the CA has issued";
            reader.findings.differ("auth-tls-verify-client", message);
        } else if is_optional && !has_page {
            let message =
                "an invalid certificate counts as none, and `ssl-client-verify` reports it";
            reader.findings.note("auth-tls-verify-client", message);
        }
        let headers = if sends_certificate == Some(true) {
            "Certificate"
        } else {
            "Names"
        };
        Some(Self {
            options,
            headers,
            is_optional,
        })
    }
}
