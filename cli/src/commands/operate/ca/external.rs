//! The exchange of files with an external CA: prints a request, and imports the signed certificate.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::printer::Printer;
use serde::Serialize;
use xds_api::generated::maille::v1 as api;
use xds_api::runtime::pem;

use super::{pkcs7, rotation};

/// Far more than a chain with OpenSSL's text, also in UTF-16.
const MAX_FILE_BYTES: u64 = 256 * 1024;
/// A DER certificate is a SEQUENCE with a two-byte length.
const DER_START: [u8; 2] = [0x30, 0x82];

#[derive(Serialize)]
struct RequestOutput {
    /// PKCS#10, PEM.
    request: String,
}

pub(super) async fn request(subject: Option<&str>, cluster: &Cluster, printer: Printer) -> Outcome {
    let call = async |mut client: Client| match subject.map(str::to_owned) {
        Some(subject) => {
            client
                .request_named_root(api::RequestNamedRootRequest { subject })
                .await
        }
        None => client.request_root(api::RequestRootRequest {}).await,
    };
    let response = cluster.request("cannot create the request", call).await?;
    let output = RequestOutput {
        request: response.csr,
    };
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
    let blocks = if file.starts_with(&DER_START) || pkcs7::is_bundle(file) {
        vec![file.to_vec()]
    } else {
        pem::parse_bundles(file).map_err(|error| error.to_string())?
    };
    let mut certificates = Vec::new();
    for block in blocks {
        if pkcs7::is_bundle(&block) {
            let bundled = pkcs7::certificates(&block).ok().filter(|it| !it.is_empty());
            let bundled =
                bundled.ok_or("its PKCS#7 bundle is damaged or empty; export it again")?;
            certificates.extend(bundled.into_iter().map(Bytes::from));
        } else {
            certificates.push(block.into());
        }
    }
    Ok(certificates)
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
        let bundle = [&DER_START[..], &[1, 1], &pkcs7::SIGNED_DATA].concat();
        let text = pem::certificate(&bundle);
        check(&bundle, "bundle is damaged");
        check(
            text.replace("CATE", "CATE REQUEST").as_bytes(),
            "is a request",
        );
        check(&text.as_bytes()[..40], "damaged");
        check(b"", "no certificate");
    }
}
