//! The names in the certificate of a gateway's client, and the rules that match them.

use crate::snapshot::{CertificateRule, Pattern};
use x509_parser::prelude::{
    AttributeTypeAndValue, FromDer, GeneralName, X509Certificate, X509Name,
};
use xds_api::gateway::SUBJECT_ATTRIBUTES;

/// The names in a verified certificate.
#[derive(Debug)]
pub struct CertificateNames {
    /// As in RFC 4514, in visible ASCII.
    pub subject: String,
    /// In the same form.
    pub issuer: String,
    dns_names: Vec<String>,
    uris: Vec<String>,
}

impl CertificateNames {
    /// Returns `None` if `der` is not a certificate.
    pub fn parse(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let (mut dns_names, mut uris) = (Vec::new(), Vec::new());
        let extension = certificate.subject_alternative_name().ok()?;
        for name in extension.iter().flat_map(|it| &it.value.general_names) {
            match name {
                GeneralName::DNSName(name) => dns_names.push(name.to_ascii_lowercase()),
                GeneralName::URI(uri) => uris.push((*uri).to_owned()),
                _ => {}
            }
        }
        Some(Self {
            subject: distinguished_name(certificate.subject()),
            issuer: distinguished_name(certificate.issuer()),
            dns_names,
            uris,
        })
    }

    pub(super) fn matches(&self, rule: &CertificateRule) -> bool {
        let is_listed = |list: &[Pattern], name: &str| list.iter().any(|it| it.matches(name));
        let has_dns_name = |pattern: &str| {
            self.dns_names
                .iter()
                .any(|name| match pattern.strip_prefix('*') {
                    Some(suffix) => name.ends_with(suffix),
                    None => name == pattern,
                })
        };
        (rule.subjects.is_empty() || is_listed(&rule.subjects, &self.subject))
            && (rule.dns_names.is_empty() || rule.dns_names.iter().any(|it| has_dns_name(it)))
            && (rule.uris.is_empty() || self.uris.iter().any(|it| is_listed(&rule.uris, it)))
    }
}

/// Formats a name as nginx and `openssl x509 -nameopt RFC2253` do: the last attribute comes first.
fn distinguished_name(name: &X509Name<'_>) -> String {
    let join_reversed = |mut parts: Vec<String>, separator: &str| {
        parts.reverse();
        parts.join(separator)
    };
    let sets = name.iter_rdn();
    let sets = sets.map(|set| join_reversed(set.iter().map(attribute).collect(), "+"));
    join_reversed(sets.collect(), ",")
}

/// Escapes the value, so that it cannot pass for further attributes (RFC 4514 §2.4).
fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let oid = attribute.attr_type().to_id_string();
    let known = SUBJECT_ATTRIBUTES.iter().find(|(known, _)| *known == oid);
    let mut text = format!("{}=", known.map_or(oid.as_str(), |(_, name)| name));
    let value = attribute.as_slice();
    for (index, &byte) in value.iter().enumerate() {
        let is_special = b",+\"\\<>;".contains(&byte)
            || (index == 0 && matches!(byte, b'#' | b' '))
            || (index + 1 == value.len() && byte == b' ');
        if !(b' '..=b'~').contains(&byte) {
            text.push_str(&format!("\\{byte:02X}"));
        } else if is_special {
            text.extend(['\\', char::from(byte)]);
        } else {
            text.push(char::from(byte));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType};

    fn names(common_name: &str) -> CertificateNames {
        let mut params = CertificateParams::new(["Till.Shop.example".to_owned()]).unwrap();
        let uri = SanType::URI("urn:till:7".try_into().unwrap());
        params.subject_alt_names.push(uri);
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::OrganizationName, "Shop");
        params
            .distinguished_name
            .push(DnType::CommonName, common_name);
        let certificate = params
            .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
            .unwrap();
        CertificateNames::parse(certificate.der()).unwrap()
    }

    #[test]
    fn a_value_cannot_pass_for_other_attributes_or_headers() {
        assert_eq!(names("till").subject, "CN=till,O=Shop");
        assert_eq!(names("a,OU=admin").subject, r"CN=a\,OU=admin,O=Shop");
        assert_eq!(names("#é\r\n ").subject, r"CN=\#\C3\A9\0D\0A\ ,O=Shop");
    }

    #[test]
    fn every_list_of_a_rule_must_match() {
        let till = names("till");
        let check = |subjects: &str, dns_names: &str, uris: &str, expected: bool| {
            let rule = CertificateRule {
                subjects: subjects.split_whitespace().map(Pattern::new).collect(),
                dns_names: dns_names.split_whitespace().map(Into::into).collect(),
                uris: uris.split_whitespace().map(Pattern::new).collect(),
            };
            assert_eq!(till.matches(&rule), expected, "{rule:?}");
        };
        check("", "", "", true);
        check("CN=other CN=till,*", "*.shop.example", "urn:till:*", true);
        check("CN=till", "", "", false);
        check("", "till.shop.example", "urn:till:8", false);
        check("", "shop.example", "", false);
    }
}
