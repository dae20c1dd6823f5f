//! The exchange of files with an external CA: prints a request, and imports the signed certificate.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::Serialize;
use xds_api::generated::maille::v1 as api;
use xds_api::runtime::pem;

use super::rotation;
use crate::cluster::{Client, Cluster};
use crate::failure::{Exit, Failure, Outcome};
use crate::printer::Printer;

/// Far more than a chain with OpenSSL's text, also in UTF-16.
const MAX_FILE_BYTES: u64 = 256 * 1024;
/// A DER certificate is a SEQUENCE with a two-byte length.
const DER_START: [u8; 2] = [0x30, 0x82];
/// The OID that starts a PKCS#7 bundle, 1.2.840.113549.1.7.2.
const PKCS7_OID: [u8; 11] = [6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 2];
const PKCS7_REMEDY: &str = "it is a PKCS#7 bundle; convert it with `openssl pkcs7 -print_certs`";

#[derive(Serialize)]
struct RequestOutput {
    /// PKCS#10, PEM.
    request: String,
}

pub(super) async fn request(cluster: &Cluster, printer: Printer) -> Outcome {
    let call = async |mut client: Client| client.request_root(api::RequestRootRequest {}).await;
    let request = cluster
        .request("cannot create the request", call)
        .await?
        .csr;
    let output = RequestOutput { request };
    printer.text(&output, || output.request.clone())
}

pub(super) async fn import(files: &[PathBuf], cluster: &Cluster, printer: Printer) -> Outcome {
    let mut request = api::ImportRootRequest::default();
    for path in files {
        let certificates = read(path).map_err(|error| error.to_string());
        let certificates = certificates
            .and_then(|bytes| parse(&bytes))
            .map_err(|reason| {
                Failure::new(
                    Exit::Refused,
                    format!("cannot use {}: {reason}", path.display()),
                )
            })?;
        request.certificates.extend(certificates);
    }
    let call = async |mut client: Client| client.import_root(request.clone()).await;
    let response = cluster.request("cannot import the root CA", call).await?;
    rotation::print_started(response.index, printer)
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let source: Box<dyn Read> = if path == Path::new("-") {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path)?)
    };
    let mut bytes = Vec::new();
    if source.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)? as u64 > MAX_FILE_BYTES {
        let text = format!("it has over {MAX_FILE_BYTES} bytes; give only the certificate's chain");
        return Err(io::Error::other(text));
    }
    Ok(bytes)
}

/// Returns the certificates of a file in DER.
fn parse(file: &[u8]) -> Result<Vec<Bytes>, String> {
    let certificates = if file.starts_with(&DER_START) {
        vec![Bytes::copy_from_slice(file)]
    } else {
        parse_pem(file)?
    };
    // Windows labels a bundle as a certificate.
    let is_bundle = |der: &Bytes| der.get(4..).is_some_and(|it| it.starts_with(&PKCS7_OID));
    if certificates.iter().any(is_bundle) {
        return Err(PKCS7_REMEDY.to_owned());
    }
    Ok(certificates)
}

fn parse_pem(file: &[u8]) -> Result<Vec<Bytes>, String> {
    let text = xds_api::yaml::decode(file).map_err(|_| "it is neither PEM nor DER")?;
    let blocks = pem::normalize(text.as_bytes()).ok_or("a BEGIN or END line is damaged")?;
    let certificates =
        CertificateDer::pem_slice_iter(&blocks).map(|der| der.map(|it| it.to_vec().into()));
    let certificates: Result<Vec<Bytes>, _> = certificates.collect();
    let certificates = certificates.map_err(|_| "a certificate's Base64 text is damaged")?;
    if text.contains("BEGIN PKCS7") {
        Err(PKCS7_REMEDY.to_owned())
    } else if certificates.is_empty() && text.contains("CERTIFICATE REQUEST") {
        Err("it is a request; give the certificate that your CA issued for it".to_owned())
    } else if text.contains("BEGIN TRUSTED CERTIFICATE") {
        Err("it has OpenSSL's trust settings; remove them with `openssl x509 -clrtrust`".to_owned())
    } else if certificates.is_empty() {
        Err("it contains no certificate in PEM or DER".to_owned())
    } else {
        Ok(certificates)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_read_as_people_save_them() {
        let der = [&DER_START[..], b"certificate"].concat();
        let text = pem::certificate(&der);
        let utf16 = format!("\u{feff}{text}");
        let files = [
            der.clone(),
            format!("\u{feff}Subject: CN=mesh\n{text}")
                .replace('\n', "\r\n")
                .into(),
            utf16.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            (pem::private_key(b"key") + &text).into(),
        ];
        for file in files {
            assert_eq!(parse(&file), Ok(vec![Bytes::from(der.clone())]));
        }
    }

    #[test]
    fn other_files_are_rejected_with_a_remedy() {
        let check = |file: &[u8], expected: &str| {
            assert!(
                parse(file).is_err_and(|it| it.contains(expected)),
                "{expected}"
            );
        };
        let bundle = [&DER_START[..], &[1, 1], &PKCS7_OID].concat();
        let text = pem::certificate(&bundle);
        check(&bundle, "openssl pkcs7");
        check(text.as_bytes(), "openssl pkcs7");
        check(
            text.replace("CERTIFICATE", "PKCS7").as_bytes(),
            "openssl pkcs7",
        );
        check(
            text.replace("CATE", "CATE REQUEST").as_bytes(),
            "is a request",
        );
        check(&text.as_bytes()[..40], "damaged");
        check(b"", "no certificate");
    }
}
