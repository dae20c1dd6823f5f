//! The upgrade guide, followed from the last release under traffic through a gateway: upgrade,
//! wait, roll back, upgrade again and finalize. No request and no object is lost.

mod hosts;
pub(crate) mod kubernetes;

use std::time::Duration;

use anyhow::ensure;
use maille_tests::binaries::Binaries;
use maille_tests::check::CheckReport;
use maille_tests::gateway::{EdgeClient, LoadCounts, SteadyLoad, TestAuthority};
use maille_tests::mesh::{HOST, NAMESPACE, object_in};
use maille_tests::{tier, wait};
use serde_json::{Value, json};
use tokio::time::Instant;
use xds_api::node::LEVEL;

use crate::{RELEASE, stored_objects};

/// Requests a second.
const RATE: u32 = 200;
/// The traffic that each phase must see.
const ROUND: Duration = Duration::from_secs(2);
/// For a change to reach a gateway, on a busy machine.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// The Secret of the gateway's listener.
const SECRET: &str = "site";
/// The namespace of the objects that only the controllers store.
const RECORDS: &str = "records";

/// A mesh with a gateway in front of meshed servers, on one platform.
trait Installation {
    /// Runs a command line of this `maille`, and returns its output. Fails if the command does.
    async fn maille(&self, version: &Binaries, line: &str) -> anyhow::Result<String>;
    /// Stores a Secret as the platform's users do.
    async fn apply_secret(&self, manifest: &str) -> anyhow::Result<()>;
    /// Moves the controllers, the gateway and the sidecars to the binaries under test.
    async fn upgrade(&mut self) -> anyhow::Result<()>;
    /// Moves all of them back to the release.
    async fn roll_back(&mut self) -> anyhow::Result<()>;
    /// Checks that a released controller exits with the reason.
    async fn check_rollback_is_refused(&mut self) -> anyhow::Result<()>;
}

struct Rehearsal<'a, I> {
    installation: &'a mut I,
    authority: &'a TestAuthority,
    client: &'a EdgeClient,
    load: SteadyLoad,
    /// The objects that the phases have written so far.
    written: Vec<Value>,
}

/// Takes a mesh of the release through all phases, and returns the counts of the load. The requests
/// are POSTs, which no proxy may repeat once an application has read them.
async fn rehearse(
    installation: &mut impl Installation,
    authority: &TestAuthority,
    client: &EdgeClient,
) -> anyhow::Result<LoadCounts> {
    let (old, new) = (&Binaries::released(RELEASE), Binaries::get());
    let mut run = Rehearsal {
        installation,
        authority,
        client,
        load: SteadyLoad::start(client, "POST /", RATE),
        written: Vec::new(),
    };
    run.check_phase("released", old, RELEASE.level).await?;
    run.installation.upgrade().await?;
    run.check_phase("upgraded", new, RELEASE.level).await?;
    // The level must not rise by itself in the meantime.
    let end = Instant::now() + Duration::from_secs(tier::short_or_full(70, 300));
    while Instant::now() < end {
        run.load.continue_for(ROUND).await?;
    }
    run.check_phase("waited", new, RELEASE.level).await?;
    run.installation.roll_back().await?;
    run.check_phase("rolled-back", old, RELEASE.level).await?;
    run.installation.upgrade().await?;
    run.check_phase("upgraded-again", new, RELEASE.level)
        .await?;
    run.installation.maille(new, "upgrade finalize").await?;
    run.check_phase("finalized", new, LEVEL).await?;
    run.installation.check_rollback_is_refused().await?;
    run.load.continue_for(ROUND).await?;

    let (counts, rate) = run.load.finish().await?;
    ensure!(
        rate > 0.95 * f64::from(RATE),
        "only {rate} requests a second"
    );
    Ok(counts)
}

impl<I: Installation> Rehearsal<'_, I> {
    /// Checks that no request has failed, that all controllers have the version of `cli` and this
    /// level, and that the mesh has all earlier objects and accepts more.
    async fn check_phase(&mut self, phase: &str, cli: &Binaries, level: u32) -> anyhow::Result<()> {
        eprintln!("{} {phase}", jiff::Timestamp::now());
        self.load.continue_for(ROUND).await?;
        wait::until_slow(phase, CHANGE_TIMEOUT, async || {
            let status = self.installation.maille(cli, "status -ojson").await?;
            let status: Vec<Value> = serde_json::from_str(&status)?;
            let levels: Vec<_> = status
                .iter()
                .map(|one| one["featureLevel"].clone())
                .collect();
            ensure!(levels == [level; 3], "the levels are {levels:?}");
            let report = self.installation.maille(cli, "check -ojson").await?;
            let report: CheckReport = serde_json::from_str(&report)?;
            report.expect("one-version", "ok", &[])?;
            report.expect("same-version-here", "ok", &[])
        })
        .await?;
        self.write_object(phase, cli).await?;
        self.renew_certificate().await
    }

    async fn write_object(&mut self, name: &str, cli: &Binaries) -> anyhow::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        let spec = json!({"ports": [{"port": 80}]});
        std::fs::write(&file, object_in(RECORDS, "Service", name, &spec))?;
        let apply = format!("apply -f {}", file.path().display());
        self.installation.maille(cli, &apply).await?;
        let get = format!("get services -n {RECORDS} -ojson");
        let found = stored_objects(&self.installation.maille(cli, &get).await?)?;
        let has_earlier = self.written.iter().all(|object| found.contains(object));
        ensure!(
            has_earlier && found.len() == self.written.len() + 1,
            "{name}: {:#?} became {found:#?}",
            self.written
        );
        self.written = found;
        Ok(())
    }

    /// The gateways of the next phase start with this Secret, so each version has to unseal a key
    /// that the other has sealed.
    async fn renew_certificate(&self) -> anyhow::Result<()> {
        let renewed = self.authority.issue(HOST)?;
        self.installation
            .apply_secret(&renewed.secret(NAMESPACE, SECRET))
            .await?;
        wait::until("the certificate is renewed", CHANGE_TIMEOUT, async || {
            let served = self.client.connect().await?.certificate;
            ensure!(served.as_ref() == Some(&renewed.der), "the previous one");
            Ok(())
        })
        .await
    }
}
