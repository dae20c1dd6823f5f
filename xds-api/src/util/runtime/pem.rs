//! PEM (RFC 7468): the encoder and the parser of certificates and keys.

mod parser;
pub mod stored;

use ::pem::{EncodeConfig, LineEnding, Pem};
use zeroize::Zeroize;

pub use parser::{
    BlockProblem, PemError, parse_bundles, parse_certificate_request, parse_certificates,
    parse_private_key, parse_revocation_lists,
};

/// Encodes a certificate, with a final newline so that several can be concatenated.
pub fn certificate(der: &[u8]) -> String {
    encode("CERTIFICATE", der)
}

/// Encodes a PKCS#10 request.
pub fn certificate_request(der: &[u8]) -> String {
    encode("CERTIFICATE REQUEST", der)
}

/// Encodes a certificate revocation list.
pub fn revocation_list(der: &[u8]) -> String {
    encode("X509 CRL", der)
}

/// Encodes a PKCS#8 private key. The caller must zeroize the result.
pub fn private_key(der: &[u8]) -> String {
    encode("PRIVATE KEY", der)
}

fn encode(label: &str, der: &[u8]) -> String {
    let block = Pem::new(label, der);
    let text = ::pem::encode_config(&block, EncodeConfig::new().set_line_ending(LineEnding::LF));
    block.into_contents().zeroize();
    text
}

#[cfg(test)]
mod tests;
