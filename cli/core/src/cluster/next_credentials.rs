//! The credentials that replace those of an admin directory when the cluster's secrets are rotated.
//! They wait in one file of that directory, so that the rotation can be resumed at any point.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;
use xds_api::maille::v1::AdminCredentials;

use crate::failure::{FailureContext, Outcome};

const FILE: &str = "next.json";

/// An administrator's credentials under the new peer CA, in PEM.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(missing_debug_implementations, reason = "contains a private key")]
pub struct NextCredentials {
    /// The ID of the new secrets' key-encryption key.
    pub key_id: String,
    certificate: String,
    key: String,
    ca_certificate: String,
}

impl NextCredentials {
    /// Stores credentials without using them yet.
    pub fn save(directory: &Path, key_id: String, issued: AdminCredentials) -> Outcome {
        let AdminCredentials {
            certificate,
            key,
            ca_certificate,
        } = issued;
        let next = Self {
            key_id,
            certificate,
            key,
            ca_certificate,
        };
        let json = serde_json::to_vec(&next).expect("strings always serialize");
        replace(directory, FILE, &json)
    }

    /// Reads the stored credentials, if there are any.
    pub fn load(directory: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(directory.join(FILE)).ok()?).ok()
    }

    /// Completes an [`Self::install`] that was interrupted between the key and the certificate.
    pub(super) fn repair(directory: &Path) -> Outcome {
        let has =
            |name, pem: &str| fs::read(directory.join(name)).is_ok_and(|it| it == pem.as_bytes());
        match Self::load(directory) {
            Some(next) if has("client.key", &next.key) && !has("client.crt", &next.certificate) => {
                next.install(directory)
            }
            _ => Ok(()),
        }
    }

    /// Switches to the new certificate, and trusts the controllers of both peer CAs.
    pub fn install(&self, directory: &Path) -> Outcome {
        let path = directory.join("ca.crt");
        let trusted =
            xds_api::text::read(&path).context(format!("cannot read {}", path.display()))?;
        let added = &self.ca_certificate;
        if !trusted.starts_with(added) {
            replace(directory, "ca.crt", format!("{added}{trusted}").as_bytes())?;
        }
        replace(directory, "client.key", self.key.as_bytes())?;
        replace(directory, "client.crt", self.certificate.as_bytes())
    }

    /// Stops trusting the old peer CA.
    pub fn finish(self, directory: &Path) -> Outcome {
        replace(directory, "ca.crt", self.ca_certificate.as_bytes())?;
        let path = directory.join(FILE);
        fs::remove_file(&path).context(format!("cannot remove {}", path.display()))
    }
}

/// Replaces a file atomically. Only the directory's owner can read it, also if root has written it.
fn replace(directory: &Path, name: &str, bytes: &[u8]) -> Outcome {
    let path = directory.join(name);
    let write = || -> io::Result<()> {
        let mut partial = NamedTempFile::new_in(directory)?;
        if partial.as_file().metadata()?.uid() == 0 {
            fchown(partial.as_file(), Some(directory.metadata()?.uid()), None)?;
        }
        partial.write_all(bytes)?;
        partial.as_file().sync_all()?;
        partial.persist(&path)?;
        File::open(directory)?.sync_all()
    };
    write().context(format!(
        "cannot write {}; a rotation needs a writable admin directory",
        path.display()
    ))
}
