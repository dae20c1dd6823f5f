//! `restore`: creates the first data directory of a new cluster from a snapshot.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::inspect::describe_records;
use crate::app::AppError;
use crate::app::controller::check_trust_domain;
use crate::app::start::{consensus, hardening};
use controller_core::config::Config;
use controller_core::identity::{self, Keyring};
use controller_core::security::peer_ca::ClusterSecrets;
use controller_model::State;

const STDIN_PATH: &str = "-";

pub(in crate::app) fn restore(config: &Config, snapshot: &Path) -> Result<(), AppError> {
    hardening::apply();
    check_user(&config.secrets, rustix::process::geteuid().as_raw())?;
    if snapshot != Path::new(STDIN_PATH) {
        return restore_from(config, snapshot);
    }
    // A pipe cannot be read twice. Copy it next to the data directory, which must stay empty.
    let file = config.data_dir.with_extension("snapshot");
    let mut copy = create_temp_file(&file)?;
    let restored = match io::copy(&mut io::stdin().lock(), &mut copy) {
        Ok(_) => restore_from(config, &file),
        Err(source) => Err(AppError::Read {
            path: file.clone(),
            remedy: "the snapshot from standard input could not be copied to this temporary file",
            source,
        }),
    };
    // Ignore a failure: a leftover copy is as well protected as the data.
    fs::remove_file(&file).ok();
    restored
}

/// Rejects root if another user owns the secrets: the controller could not read root's files.
fn check_user(secrets: &Path, euid: u32) -> Result<(), AppError> {
    // Missing secrets are reported when they are loaded.
    let owner = fs::metadata(secrets).map_or(euid, |metadata| metadata.uid());
    if euid != 0 || owner == 0 {
        return Ok(());
    }
    let path = secrets.display();
    let reason = format!(
        "{path} is owned by user {owner}, but this command runs as root; run it as the \
         controller's user (with the Debian packages: `runuser -u maille -- maille-controller \
         restore …`). If the controller runs as root, make root the owner of the secrets"
    );
    Err(AppError::refused("restore the snapshot", reason))
}

/// Creates a file without overwriting one, which might be the snapshot being piped in.
fn create_temp_file(path: &Path) -> Result<File, AppError> {
    File::create_new(path).map_err(|error| {
        let path = path.display();
        let reason = format!(
            "cannot create the temporary file {path} for the snapshot from standard input: {error}; move any existing file away, or pass it with --snapshot"
        );
        AppError::refused("restore the snapshot", reason)
    })
}

fn restore_from(config: &Config, snapshot: &Path) -> Result<(), AppError> {
    let secrets = ClusterSecrets::load(&config.secrets)?;
    check_trust_domain(config, &secrets)?;
    let (cluster, address) = (secrets.cluster_id().to_owned(), &config.advertise.peers);
    let keyring = Keyring::from_secrets(&secrets);
    let reusable = std::cell::Cell::new(0);
    let check = |state: &State| {
        reusable.set(
            state
                .tokens()
                .values()
                .filter(|it| it.is_reusable())
                .count(),
        );
        identity::check_kek(state, &keyring).map_err(|error| {
            format!(
                "the restored cluster could not issue certificates: {error}. Create the new \
                 cluster's secrets with `maille-controller init --keep-kek-of OLD_SECRETS` (see \
                 docs/guides/backup-and-restore.md)"
            )
        })
    };
    let restored = controller_raft::restore(&config.data_dir, snapshot, &cluster, address, check)
        .map_err(consensus::start_error)?;
    eprintln!(
        "restored {} of cluster {} into {} as cluster {cluster}: mesh index {}, incarnation {}",
        snapshot.display(),
        restored.from_cluster,
        config.data_dir.display(),
        restored.index,
        restored.incarnation
    );
    // The restore has succeeded, whatever happens to the file now.
    if let Ok(records) = describe_records(snapshot) {
        eprintln!("issuance records: {records}");
    }
    if reusable.get() > 0 {
        eprintln!(
            "warning: the reusable join tokens are as in the backup, so those revoked since admit \
             hosts again; review `maille token list` before hosts can reach this controller"
        );
    }
    eprintln!(
        "next: start this controller with `maille-controller run --config FILE`, then add the \
         other controllers with `maille token create --controller` and joinTokenFile"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::error::Error;
    use std::os::unix::fs::chown;

    #[test]
    fn root_cannot_restore_for_another_user() {
        const CONTROLLER: u32 = 61_004;
        let secrets = tempfile::tempdir().unwrap();
        // This fails unless the test runs as root, but then the owner is not root anyway.
        chown(secrets.path(), Some(CONTROLLER), None).ok();
        let error = check_user(secrets.path(), 0).unwrap_err();
        let reason = error.source().unwrap().to_string();
        assert!(reason.contains("runuser -u maille"), "{reason}");
        check_user(secrets.path(), CONTROLLER).unwrap();
        check_user(&secrets.path().join("none"), 0).unwrap();
    }

    #[test]
    fn existing_snapshot_file_is_not_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("data.snapshot");
        fs::write(&path, "the only one").unwrap();
        let error = create_temp_file(&path).unwrap_err();
        let reason = error.source().unwrap().to_string();
        assert!(
            reason.contains("data.snapshot for the snapshot"),
            "{reason}"
        );
        assert_eq!(fs::read_to_string(&path).unwrap(), "the only one");
    }
}
