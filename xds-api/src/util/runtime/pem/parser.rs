//! The parser of every PEM text that is not [stored](super::stored).
//!
//! rustls-pki-types skips a block whose label it does not know, or whose BEGIN marker does not
//! start a line. So it receives one block at a time, and each block is parsed or is an error.

use rustls::pki_types::pem::{self, PemObject, SectionKind};
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, CertificateSigningRequestDer, PrivateKeyDer,
};
use zeroize::Zeroizing;

use crate::util::text::{self, TextError};

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";
/// The remains of a damaged marker. The last is the dashes of UTF-8, appended to a UTF-16 file.
const MARKER_REMAINS: [&str; 3] = ["-BEGIN", "-END", "\u{2d2d}\u{2d2d}"];
/// The blocks of a server's combined file. Its certificates and its key are read separately.
const COMBINED_LABELS: [&str; 6] = [
    "CERTIFICATE",
    "PRIVATE KEY",
    "RSA PRIVATE KEY",
    "EC PRIVATE KEY",
    "EC PARAMETERS",
    "DH PARAMETERS",
];
const BUNDLE_LABELS: [&str; 3] = ["PKCS7", "CMS", "PKCS #7 SIGNED DATA"];
/// Longer than any label in use. It keeps the content of a damaged block out of messages.
const MAX_LABEL_BYTES: usize = 32;

/// The reason why a PEM text cannot be used. It quotes nothing but labels.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    /// The bytes are not text.
    #[error(transparent)]
    Text(#[from] TextError),
    /// A marker is damaged, or has no partner.
    #[error("line {0} has a damaged PEM block; each block needs intact BEGIN and END lines")]
    Marker(usize),
    /// The block that starts on this line cannot be used.
    #[error("the PEM block on line {0} {1}")]
    Block(usize, BlockProblem),
    /// No block holds the named content.
    #[error("the text has no {0} in PEM")]
    Missing(&'static str),
    /// Several blocks hold the named content, of which one is expected.
    #[error("the text has more than one {0}; remove the others")]
    Several(&'static str),
}

/// The reason why a block with intact markers cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BlockProblem {
    /// A marker does not have its own line.
    #[error("is indented, or lacks its line breaks; put BEGIN and END on unindented lines")]
    Layout,
    /// The content is not Base64.
    #[error("has damaged Base64 text; copy it again")]
    Base64,
    /// The block is a key with a passphrase.
    #[error("is encrypted; write an unencrypted key with `openssl pkey`")]
    Encrypted,
    /// The block has this label, which does not belong in the text.
    #[error("has the unexpected label `{0}`; {remedy}", remedy = remedy(.0))]
    Label(String),
}

fn remedy(label: &str) -> &'static str {
    match label {
        "TRUSTED CERTIFICATE" | "X509 CERTIFICATE" => "convert it with `openssl x509 -clrtrust`",
        "X509 CRL" => "a revocation list belongs in the key `ca.crl` of a Secret",
        "CERTIFICATE REQUEST" | "NEW CERTIFICATE REQUEST" => {
            "it is a request, so use the certificate that your CA issued for it"
        }
        _ if BUNDLE_LABELS.contains(&label) => "convert it with `openssl pkcs7 -print_certs`",
        _ => "remove it",
    }
}

/// Parses one or more certificates. The file may hold their key too.
pub fn parse_certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    parse(file, "certificate", |block| block.parse(&COMBINED_LABELS))
}

/// Parses one key in PKCS #8, PKCS #1 or SEC1. The file may hold its certificates too.
pub fn parse_private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, PemError> {
    parse_one(file, "private key", &COMBINED_LABELS)
}

/// Parses one or more certificate revocation lists.
pub fn parse_revocation_lists(
    file: &[u8],
) -> Result<Vec<CertificateRevocationListDer<'static>>, PemError> {
    parse(file, "revocation list", |block| block.parse(&["X509 CRL"]))
}

/// Parses one PKCS#10 request.
pub fn parse_certificate_request(
    file: &[u8],
) -> Result<CertificateSigningRequestDer<'static>, PemError> {
    parse_one(file, "certificate request", &["CERTIFICATE REQUEST"])
}

/// Parses certificates and PKCS#7 bundles, and returns the DER of each. Only the content tells them
/// apart, because Windows labels a bundle as a certificate.
pub fn parse_bundles(file: &[u8]) -> Result<Vec<Vec<u8>>, PemError> {
    parse(file, "certificate", |block| {
        if BUNDLE_LABELS.contains(&block.label) {
            // rustls-pki-types does not know these labels.
            let bundle = ::pem::parse(block.text).map_err(|_| BlockProblem::Base64)?;
            return Ok(Some(bundle.into_contents()));
        }
        let certificate = block.parse::<CertificateDer<'static>>(&COMBINED_LABELS)?;
        Ok(certificate.map(|der| der.to_vec()))
    })
}

fn parse_one<T: PemObject>(
    file: &[u8],
    content: &'static str,
    labels: &[&str],
) -> Result<T, PemError> {
    let items = parse(file, content, |block| block.parse(labels))?;
    let [item] = <[T; 1]>::try_from(items).map_err(|_| PemError::Several(content))?;
    Ok(item)
}

/// Converts each block. The result is never empty.
fn parse<T>(
    file: &[u8],
    content: &'static str,
    convert: impl Fn(&Block<'_>) -> Result<Option<T>, BlockProblem>,
) -> Result<Vec<T>, PemError> {
    let text = Zeroizing::new(text::decode(file)?);
    let line_at = |offset: usize| 1 + text[..offset].matches('\n').count();
    let mut items = Vec::new();
    let mut offset = 0;
    loop {
        // Text between the blocks is a comment, such as OpenSSL's `subject=`.
        let rest = &text[offset..];
        let comment = rest.find(BEGIN).map_or(rest, |end| &rest[..end]);
        if let Some(index) = MARKER_REMAINS.iter().find_map(|part| comment.find(part)) {
            return Err(PemError::Marker(line_at(offset + index)));
        }
        offset += comment.len();
        if offset == text.len() {
            break;
        }
        let block = Block::at(&text[offset..]).ok_or_else(|| PemError::Marker(line_at(offset)))?;
        items.extend(convert(&block).map_err(|problem| PemError::Block(line_at(offset), problem))?);
        offset += block.text.len();
    }
    if items.is_empty() {
        return Err(PemError::Missing(content));
    }
    Ok(items)
}

struct Block<'a> {
    label: &'a str,
    /// The text from the first dash to the last.
    text: &'a str,
}

impl<'a> Block<'a> {
    /// Returns the block with which `text` starts, or `None` if its markers do not match.
    fn at(text: &'a str) -> Option<Self> {
        let (label, rest) = text.strip_prefix(BEGIN)?.split_once(DASHES)?;
        let (_, rest) = rest.split_at(rest.find(DASHES)?);
        let rest = rest.strip_prefix(END)?.strip_prefix(label)?;
        let rest = rest.strip_prefix(DASHES)?;
        let text = &text[..text.len() - rest.len()];
        (label.len() <= MAX_LABEL_BYTES).then_some(Self { label, text })
    }

    /// Parses a block that must have one of `labels`. Returns `None` if it is not a `T`.
    fn parse<T: PemObject>(&self, labels: &[&str]) -> Result<Option<T>, BlockProblem> {
        if self.label.starts_with("ENCRYPTED ") || self.text.contains("Proc-Type: 4,ENCRYPTED") {
            return Err(BlockProblem::Encrypted);
        }
        if !labels.contains(&self.label) {
            return Err(BlockProblem::Label(self.label.to_owned()));
        }
        if self.label.ends_with(" PARAMETERS") {
            return Ok(None);
        }
        match <(SectionKind, Vec<u8>)>::from_pem_slice(self.text.as_bytes()) {
            Ok((kind, der)) => Ok(T::from_pem(kind, der)),
            Err(pem::Error::Base64Decode(_)) => Err(BlockProblem::Base64),
            Err(_) => Err(BlockProblem::Layout),
        }
    }
}
