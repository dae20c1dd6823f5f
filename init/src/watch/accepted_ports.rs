//! The listed ports with which the packaged sidecar last started. They outlast a reboot, so that a
//! configuration file that keeps the sidecar from starting opens no port.

use std::{fs, io, path::Path};

use xds_api::port_set::PortSet;

use crate::{args::Args, plan::Mode};

/// The `StateDirectory` of the units. Without it, nothing is stored.
const DIRECTORY: &str = "/var/lib/maille-init";
/// A list like `80,8000-8010`.
const FILE: &str = "/var/lib/maille-init/ports";
const NEW_FILE: &str = "/var/lib/maille-init/ports.new";

fn is_packaged(args: &Args) -> bool {
    args.mode == Mode::Host && args.proxy_config.is_none() && Path::new(DIRECTORY).is_dir()
}

/// Returns the stored ports, or none if the file is missing or damaged.
pub(super) fn load(args: &Args) -> Vec<u16> {
    if !is_packaged(args) {
        return Vec::new();
    }
    let text = fs::read_to_string(FILE).unwrap_or_default();
    let ports: PortSet = text.parse().unwrap_or_default();
    ports.iter().collect()
}

/// Replaces the stored ports. Logs a failure, because the rules matter more.
pub(super) fn store(args: &Args, ports: &[u16], log: &impl Fn(&str)) {
    if !is_packaged(args) || load(args) == ports {
        return;
    }
    let write = || -> io::Result<()> {
        let ports = PortSet::from_iter(ports.iter().copied());
        fs::write(NEW_FILE, ports.to_string())?;
        fs::File::open(NEW_FILE)?.sync_all()?;
        fs::rename(NEW_FILE, FILE)
    };
    if let Err(error) = write() {
        log(&format!(
            "cannot store the sidecar's ports in {FILE}: {error}"
        ));
    }
}
