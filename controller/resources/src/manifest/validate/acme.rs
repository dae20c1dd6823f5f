//! Validation of the `acme` field of `GatewayParameters`.

use super::ObjectValidator;
use crate::kinds::fields::key_url::KeyUrl;
use crate::kinds::gateway::acme::AcmeIssuer;
use crate::kinds::secret::parse_roots;

/// The longest address that SMTP can deliver to (RFC 5321 §4.5.3.1.3).
const MAX_EMAIL_BYTES: usize = 254;

pub(super) fn check(issuer: Option<&AcmeIssuer>, validator: &mut ObjectValidator<'_>) {
    let Some(issuer) = issuer else { return };
    if !KeyUrl::parse(&issuer.directory).is_ok_and(|url| url.is_tls) {
        let message = "expected an `https` URL such as https://acme.example/directory";
        validator.error("spec.acme.directory", message);
    }
    if !issuer.agree_to_terms {
        let message = "an account needs your agreement; read the server's terms of service, and set this to `true`";
        validator.error("spec.acme.agreeToTerms", message);
    }
    if issuer.email.as_deref().is_some_and(|it| !is_email(it)) {
        let message = "expected one address such as ops@shop.example, without `mailto:`";
        validator.error("spec.acme.email", message);
    }
    let Some(pem) = &issuer.ca_certificates else {
        return;
    };
    super::warn_about_pem(pem, "spec.acme.caCertificates", validator);
    if parse_roots(pem.as_bytes()).is_none() {
        let message = "expected one or more certificates in PEM";
        validator.error("spec.acme.caCertificates", message);
    }
}

/// Returns whether the text is one address that a `mailto` URL can hold (RFC 8555 §7.3).
fn is_email(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"@,:?<>".contains(&byte);
    let is_part = |part: &str| !part.is_empty() && part.bytes().all(is_allowed);
    let parts = text.split_once('@');
    text.len() <= MAX_EMAIL_BYTES
        && parts.is_some_and(|(user, host)| is_part(user) && is_part(host))
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_acme_issuer_needs_https_and_agreement() {
        let check = |acme: &str, expected: &str| {
            let text = format!(
                "apiVersion: maille.dev/v1alpha1\nkind: GatewayParameters\nmetadata: {{name: edge}}\nspec: {{acme: {{{acme}}}}}\n"
            );
            let problems = crate::manifest::read([("p.yaml", text.as_str())]).problems;
            let found = format!("{problems:?}");
            assert_eq!(problems.is_empty(), expected.is_empty(), "{acme}: {found}");
            assert!(found.contains(expected), "{acme}: {found}");
        };
        let valid = "directory: 'https://ca.example/dir', agreeToTerms: true";
        check(valid, "");
        check(&format!("{valid}, email: a+b@shop.example"), "");
        check("agreeToTerms: true", "directory");
        check(&valid.replace("https", "http"), "expected an `https` URL");
        check(&valid.replace("true", "false"), "terms of service");
        check(
            &format!("{valid}, email: 'mailto:a@b.example'"),
            "one address",
        );
        check(&format!("{valid}, email: 'a@b.example,c@d'"), "one address");
        check(&format!("{valid}, caCertificates: ca.pem"), "in PEM");
    }
}
