//! `recover`: a cluster that has lost its quorum for good goes on from this disk alone.

use std::fmt::Write as _;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use jiff::Timestamp;

use super::controller::check_trust_domain;
use super::{Engine, Failure, consensus, hardening};
use crate::config::Config;
use crate::model::{Kind, State};
use crate::peer_ca::{PeerTls, Secrets};
use crate::raft::Survivor;
use crate::store::log;

/// Says what would become of the disk; does it where `yes`. Answers what is to be told.
pub(super) fn recover(config: &Config, yes: bool) -> Result<String, Failure> {
    hardening::apply();
    check_owner(&config.data_dir)?;
    let secrets = Secrets::load(&config.secrets)?;
    check_trust_domain(config, &secrets)?;
    let directory = consensus::open_directory(&config.data_dir, &secrets)?;
    let id = directory.id().to_string();
    let tls = PeerTls::new(&secrets, &config.secrets, &config.name, &id)?;
    let settings = consensus::settings(config, Engine::default(), &secrets, &directory)?;
    let survivor = Survivor::read(settings, Arc::new(directory)).map_err(consensus::failure)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(Failure::Runtime)?;
    runtime
        .block_on(survivor.check_alone(&tls))
        .map_err(consensus::failure)?;
    let mut text = plan(config, survivor.state(), &survivor.others());
    if !yes {
        text.push_str("Nothing was changed. Run the command again with `--yes` to recover.\n");
        return Ok(text);
    }
    let recovered = survivor.recover().map_err(consensus::failure)?;
    writeln!(
        text,
        "Recovered: mesh index {}, incarnation {}. Start this controller, then join the other \
         controllers with empty data directories (see docs/guides/backup-and-restore.md).",
        recovered.index, recovered.incarnation
    )
    .expect("writing to a String never fails");
    Ok(text)
}

/// What another user writes, the controller could not read.
fn check_owner(data_dir: &Path) -> Result<(), Failure> {
    let refused = |why: String| Failure::Refused {
        action: "use the data directory",
        source: why.into(),
    };
    let path = data_dir.display();
    let owner = match std::fs::metadata(log::path_in(data_dir)) {
        Ok(log) => log.uid(),
        Err(failure) if failure.kind() == io::ErrorKind::NotFound => {
            return Err(refused(format!("{path} contains no controller data")));
        }
        Err(failure) => return Err(refused(format!("cannot read {path}: {failure}"))),
    };
    let own = rustix::process::geteuid().as_raw();
    if owner == own {
        return Ok(());
    }
    Err(refused(format!(
        "{path} is owned by user {owner}, but this command runs as user {own}; run it as the \
         controller's user (with the Debian packages: `runuser -u maille -- maille-controller \
         recover …`)"
    )))
}

fn plan(config: &Config, state: &State, others: &[String]) -> String {
    let mesh = state.mesh();
    let objects: usize = Kind::ALL.iter().map(|kind| mesh.count(*kind)).sum();
    let time = i64::try_from(state.time_millis()).unwrap_or(i64::MAX);
    let time =
        Timestamp::from_millisecond(time).map_or_else(|_| "?".into(), |time| time.to_string());
    format!(
        "Recovery makes {} (controller {}) the only member of cluster {} and keeps all of its \
         data:\n  \
         last entry  {}, written {time}\n  \
         mesh        index {}, objects {objects}, instances {}\n  \
         dropped     {}\n\
         Writes that only the dropped members have, from about that time on, are lost. Their data \
         directories can never rejoin this mesh, so make sure that those members are lost or \
         permanently stopped. If several data directories survive, recover only the one with the \
         highest last entry.\n",
        config.data_dir.display(),
        config.name,
        state.cluster_id(),
        state.log_index(),
        mesh.index(),
        mesh.instances().len(),
        others.join(", "),
    )
}
