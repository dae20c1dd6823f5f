//! The `bundleEndpoint` section: the port on which outside verifiers fetch the mesh's roots.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use maille_process::config::FieldReader;
use serde::Serialize;
use xds_api::ports;

use super::ListenAddresses;
use super::resolve::{check_overlaps, read_duration, read_socket_address};

/// The interval that SPIFFE's clients use by default.
const REFRESH_HINT: Duration = Duration::from_secs(300);
/// A rotation waits for three intervals.
const REFRESH_HINT_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(12 * 3600);

/// The SPIFFE bundle endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BundleEndpointConfig {
    pub listen: SocketAddr,
    /// How often clients should poll.
    pub refresh_hint_seconds: u64,
    /// The certificate for the profile `https_web`. `None` selects `https_spiffe`.
    #[serde(flatten)]
    pub files: Option<ServerCertificateFiles>,
}

/// The PEM files of a server's chain and key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ServerCertificateFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

pub(super) fn read(
    file: &mut FieldReader,
    other: &ListenAddresses,
) -> Option<BundleEndpointConfig> {
    let mut fields = file.nonempty_mapping("bundleEndpoint")?;
    let (listen, line) = read_socket_address(&mut fields, "listen", ports::CONTROLLER_BUNDLE);
    check_overlaps(listen, &other.named(), |text| {
        fields.error_at("listen", line, text)
    });
    let refresh_hint = read_duration(&mut fields, "refreshHint", REFRESH_HINT_RANGE, "1s to 12h");
    let files = match (fields.text("certificate"), fields.text("key")) {
        (Some(certificate), Some(key)) => Some(ServerCertificateFiles {
            certificate: certificate.value.into(),
            key: key.value.into(),
        }),
        (Some(only), None) | (None, Some(only)) => {
            only.reject("set both `certificate` and `key`, or neither");
            None
        }
        (None, None) => None,
    };
    fields.finish();
    Some(BundleEndpointConfig {
        listen,
        refresh_hint_seconds: refresh_hint.unwrap_or(REFRESH_HINT).as_secs(),
        files,
    })
}
