//! `maille-init watch`: keeps a host's rules as the last run of `maille-init` installed them.
//!
//! The watcher has no options of its own. Each run records its command line (`record`), so a reload
//! or a run by hand changes what the watcher maintains, and `--remove` leaves it idle. The proxy
//! reads the watcher's `status`, and passes it on for `maille check`.

mod accepted_ports;
mod events;
mod proxy_starts;
mod record;
mod status;

use std::{
    thread,
    time::{Duration, Instant},
};

use crate::{
    apply::Installed,
    args::Args,
    error::InitError,
    firewall::has_legacy_table,
    interception::{self, Choice, LastProxy},
    plan::{Family, Interception},
    proxy_config, system,
};
use events::RulesetEvents;
use proxy_starts::ProxyStarts;
pub use record::run_and_record;
use record::{RecordFile, RecordedRun};
use status::{Fault, StatusServer};

/// How often to look at the proxy's listener, the bridges and the name servers.
const TICK: Duration = Duration::from_secs(1);
/// The pause after each pass. It bounds the load on a host whose firewall changes constantly.
const MIN_PAUSE: Duration = Duration::from_millis(250);
/// How often to compare everything without an event, which starts about fifteen programs.
const COMPARE_INTERVAL: Duration = Duration::from_secs(10);
/// The same for iptables-legacy, which sends no events.
const LEGACY_COMPARE_INTERVAL: Duration = Duration::from_secs(2);
/// How long a loss of the rules is reported after they are back.
const LOSS_REPORTED_FOR: Duration = Duration::from_secs(3_600);

/// The rules that the watcher has last installed or confirmed.
#[derive(Debug)]
struct Maintained {
    run: RecordedRun,
    args: Args,
    wanted: Choice,
    /// Differs from `wanted` if the kernel lacks TPROXY.
    installed: Choice,
    /// The intercepted ports to which other rules forward connections.
    forwarded: Vec<u16>,
    compared_at: Instant,
}

#[derive(Debug, Default)]
struct Watcher {
    maintained: Option<Maintained>,
    lost_at: Option<Instant>,
    /// Whether a proxy has started since its configuration file was last read.
    has_new_proxy: bool,
    /// The error of the last pass.
    failure: Option<String>,
}

/// Runs the watcher. Returns only if it cannot start.
pub fn run(log: impl Fn(&str)) -> InitError {
    match system::has_net_admin() {
        Ok(true) => {}
        Ok(false) => return InitError::NotPermitted,
        Err(error) => return error,
    }
    // Any user can take the socket's name, which must not stop the watcher.
    let status = StatusServer::start().inspect_err(|error| {
        log(&format!(
            "cannot serve the status, so `maille check` reports nothing for this host: {error}"
        ));
    });
    let starts = ProxyStarts::listen().inspect_err(|error| {
        log(&format!(
            "cannot follow the sidecar's ports, so reload maille-init after changing them: {error}"
        ));
    });
    let events = RulesetEvents::subscribe(TICK);
    let mut watcher = Watcher::default();
    let mut pass = |has_event: bool| {
        watcher.has_new_proxy |= starts.as_ref().is_ok_and(ProxyStarts::take);
        watcher.pass(has_event, &log);
        if let Ok(status) = &status {
            let maintained = watcher.maintained.as_ref();
            let installed = maintained.map(|it| (&it.args, &it.installed.settings));
            status.set(watcher.fault(), installed);
        }
    };
    pass(true);
    status::notify_ready();
    log("watching the rules");
    loop {
        thread::sleep(MIN_PAUSE);
        pass(events.wait());
    }
}

impl Watcher {
    fn pass(&mut self, has_event: bool, log: &impl Fn(&str)) {
        let failure = self.reconcile(has_event, log).err();
        let failure = failure.map(|error| format!("{error}\n{}", error.hint()));
        if let Some(text) = failure.as_ref().filter(|_| failure != self.failure) {
            log(&format!("cannot maintain the rules: {text}"));
        }
        self.failure = failure;
    }

    fn reconcile(&mut self, has_event: bool, log: &impl Fn(&str)) -> Result<(), InitError> {
        // Locked until the end of the pass.
        let mut file = RecordFile::lock(true)?;
        let Some(mut run) = file.read()? else {
            *self = Self::default();
            return Ok(());
        };
        let mut args = run.args()?;
        if std::mem::take(&mut self.has_new_proxy)
            && let Some(ports) = proxy_config::read_ports(&args, log)
        {
            accepted_ports::store(&args, &ports, log);
            args.listed_ports.clone_from(&ports);
            run.listed_ports = ports;
            file.write(Some(&run))?;
        }
        let previous = self.maintained.as_ref();
        let previous = previous.filter(|it| it.run.time == run.time);
        let last = match previous.map(|it| &it.wanted.settings.interception) {
            Some(Interception::Redirect) => LastProxy::NotTransparent,
            _ => LastProxy::Unknown,
        };
        let wanted = interception::choose(&args, args.settings()?, last);
        let unchanged = previous.filter(|it| it.wanted == wanted && self.failure.is_none());
        if !has_event && unchanged.is_some_and(|it| it.compared_at.elapsed() < compare_interval()) {
            return Ok(());
        }
        let state = Installed::read(&args)?;
        let loss = match previous {
            Some(previous) => state.difference(&previous.installed.settings)?,
            None => None,
        };
        if let Some(difference) = &loss {
            self.lost_at = Some(Instant::now());
            if self.failure.is_none() {
                log(&format!("the rules were lost or changed: {difference}"));
            }
        }
        let installed = match unchanged.filter(|_| loss.is_none()) {
            Some(unchanged) => unchanged.installed.clone(),
            None => {
                let mut notes = Vec::new();
                let installed = state.install(&args, wanted.clone(), &mut notes)?;
                notes.iter().for_each(|note| log(note));
                installed
            }
        };
        let forwarded = state.forwarded_ports(&installed.settings);
        if !forwarded.is_empty() && previous.is_none_or(|it| it.forwarded != forwarded) {
            log(&format!(
                "the firewall forwards other ports to {forwarded:?}, and those connections bypass the proxy; see docs/reference/redirection.md"
            ));
        }
        self.maintained = Some(Maintained {
            run,
            args,
            wanted,
            installed,
            forwarded,
            compared_at: Instant::now(),
        });
        Ok(())
    }

    /// Returns the most severe fault.
    fn fault(&self) -> Option<Fault> {
        if self.failure.is_some() {
            return Some(Fault::Missing);
        }
        let Some(maintained) = &self.maintained else {
            return Some(Fault::Stopped);
        };
        let was_lost = (self.lost_at).is_some_and(|at| at.elapsed() < LOSS_REPORTED_FOR);
        if !maintained.forwarded.is_empty() {
            Some(Fault::Forwarded)
        } else if maintained.installed.nat_reason.is_some() {
            Some(Fault::Nat)
        } else if maintained.args.stop {
            Some(Fault::Stopped)
        } else {
            was_lost.then_some(Fault::Restored)
        }
    }
}

fn compare_interval() -> Duration {
    if has_legacy_table(Family::V4) {
        LEGACY_COMPARE_INTERVAL
    } else {
        COMPARE_INTERVAL
    }
}
