//! No client goes back in time: thousands of changes, clients that switch controllers at random, controllers that are killed, stopped and deposed
//! meanwhile. Every client's every version is looked up in the order in which they were written.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use maille_tests::admin::Client;
use maille_tests::binaries::GrpcLibrary;
use maille_tests::client;
use maille_tests::cluster::{self, Cluster};
use maille_tests::fleet::Fleet;
use maille_tests::mesh::{NAMESPACE, object, route, service};
use maille_tests::ports;
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::{tier, wait};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use serde_json::json;

use maille_tests::grpc_apps::{XdsWatcher, target};

/// Between two switches of one client or another.
const SWITCH_EVERY: u64 = 10;
/// Between two troubles of the controllers.
const FAULT_EVERY: u64 = 400;
/// For how many changes a trouble lasts.
const FAULT_LENGTH: u64 = 100;
const CLIENTS: usize = 12;
/// One try of a write: a controller that is stopped never answers.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(700);
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// From the last change to its being everywhere.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(60);
/// So many versions at least are seen at each client: who is seen with the last one alone has shown nothing.
const MIN_VERSIONS: u64 = 50;
/// What marks a version: this, and nine digits.
const VERSION_PREFIX: &str = "mark-";

/// A route of the service `told` that says its version.
pub(crate) fn versioned_route(number: u64) -> String {
    let header = json!({"name": "x-mark", "value": format!("{VERSION_PREFIX}{number:09}")});
    let backends = json!([{"name": "told", "port": 80}]);
    let rule = json!({"matches": [{"headers": [header]}], "backendRefs": backends});
    route("told", &json!([rule, {"backendRefs": backends}]))
}

/// The mark in a text or a message.
pub(crate) fn parse_version(bytes: &[u8]) -> Option<u64> {
    let start = bytes
        .windows(VERSION_PREFIX.len())
        .position(|item| item == VERSION_PREFIX.as_bytes())?;
    let digits = bytes.get(start + VERSION_PREFIX.len()..)?.get(..9)?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// What one client has applied, last seen.
struct VersionTracker {
    name: String,
    last: u64,
    versions: u64,
}

impl VersionTracker {
    fn new(name: String) -> Self {
        Self {
            name,
            last: 0,
            versions: 0,
        }
    }

    fn observe(&mut self, number: u64) -> anyhow::Result<()> {
        let (name, last) = (&self.name, self.last);
        ensure!(
            number >= last,
            "{name} has gone back from {last} to {number}"
        );
        self.versions += u64::from(number > last);
        self.last = number;
        Ok(())
    }
}

/// Who writes: through one controller as long as that answers.
struct Writer {
    /// A controller that was stopped may pass on a try of long ago once it goes on: by name and number it is known not to be a new change.
    name: String,
    client: Option<Client>,
    next_controller: usize,
}

impl Writer {
    fn new() -> Self {
        Self {
            name: cluster::new_writer_id(),
            client: None,
            next_controller: 0,
        }
    }

    /// Writes until it is acknowledged.
    async fn write(&mut self, cluster: &Cluster, number: u64) -> anyhow::Result<()> {
        let deadline = Instant::now() + WRITE_TIMEOUT;
        loop {
            let result =
                tokio::time::timeout(ATTEMPT_TIMEOUT, self.try_once(cluster, number)).await;
            match result.context("no answer").flatten() {
                Ok(()) => return Ok(()),
                Err(error) if Instant::now() > deadline => {
                    return Err(error.context(format!("change {number}")));
                }
                Err(_) => (self.client, self.next_controller) = (None, self.next_controller + 1),
            }
        }
    }

    async fn try_once(&mut self, cluster: &Cluster, number: u64) -> anyhow::Result<()> {
        if self.client.is_none() {
            let running = cluster.running();
            self.client = Some(
                cluster
                    .admin(running[self.next_controller % running.len()])
                    .await?,
            );
        }
        let client = self.client.as_mut().context("it was just found")?;
        let change = (self.name.as_str(), number);
        cluster::apply_as(client, change, &versioned_route(number))
            .await
            .map(drop)
    }
}

/// One controller killed, stopped as a paused machine is, or asked to let another lead.
async fn inject_fault(
    cluster: &mut Cluster,
    random: &mut StdRng,
) -> anyhow::Result<Option<(usize, bool)>> {
    let index = random.random_range(0..3);
    match random.random_range(0..3) {
        0 => {
            cluster.kill(index).await?;
            Ok(Some((index, true)))
        }
        1 => {
            let process = cluster.controllers[index].process.as_ref();
            process.context("it runs")?.signal(Signal::STOP)?;
            Ok(Some((index, false)))
        }
        _ => {
            // It may have led no more.
            let output = cluster.cli(&["members", "transfer"]).await?;
            eprintln!("handed over: {:?}", output.code);
            Ok(None)
        }
    }
}

fn end_fault(cluster: &mut Cluster, (index, killed): (usize, bool)) -> anyhow::Result<()> {
    if killed {
        return cluster.start(index);
    }
    let process = cluster.controllers[index].process.as_ref();
    process.context("it runs")?.signal(Signal::CONT)
}

/// What a sidecar of either kind says that it acts on.
pub(crate) async fn applied_version(sidecar: &Sidecar) -> anyhow::Result<Option<u64>> {
    let (admin, page): (SocketAddr, &str) = match sidecar.plan.kind {
        SidecarKind::Envoy => (
            sidecar.envoy_admin,
            "/config_dump?resource=dynamic_route_configs",
        ),
        _ => (sidecar.admin, "/config"),
    };
    Ok(parse_version(
        client::get(admin, page).await?.body.as_bytes(),
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn no_native_envoy_or_grpc_client_goes_back_to_an_older_version() -> anyhow::Result<()> {
    let mut random = StdRng::seed_from_u64(tier::seed("HISTORY_SEED"));
    let changes = tier::short_or_full(2_000, 10_000);
    let mut cluster = Cluster::bootstrap(3).await?;
    let manifest = format!("{:#}", service("told", "told", "http"));
    cluster
        .apply(&[manifest, versioned_route(0)].join("\n---\n"))
        .await?;
    let fleet = Fleet::start(&cluster, NAMESPACE, CLIENTS, "out/told.shop:80", "").await?;
    let mut sidecars = Vec::new();
    for (name, kind) in [
        ("native", SidecarKind::Native),
        ("envoy", SidecarKind::Envoy),
    ] {
        let plan = SidecarSpec::client(NAMESPACE, name).with_kind(kind);
        sidecars.push(Sidecar::start(&cluster, plan).await?);
        let upstream = json!({"listen": ports::free(), "service": {"name": "told", "port": 80}});
        let spec = json!({"serviceAccount": name, "upstreams": [upstream]});
        cluster.apply(&object("Workload", name, &spec)).await?;
    }
    let mut apps = Vec::new();
    for (name, library) in [
        ("grpc-c-core", GrpcLibrary::C),
        ("grpc-go", GrpcLibrary::Go),
    ] {
        let target = target("told");
        apps.push(XdsWatcher::start(&cluster, name, library, (&target, VERSION_PREFIX)).await?);
    }
    let fleet_names = (0..CLIENTS).map(|number| fleet.node(number));
    let app_names = apps.iter().map(|item| item.agent.node());
    let names = fleet_names
        .chain(sidecars.iter().map(Sidecar::node))
        .chain(app_names);
    let mut trackers: Vec<VersionTracker> = names.map(VersionTracker::new).collect();

    let (mut writer, mut active_fault) = (Writer::new(), None);
    for number in 1..=changes {
        let write = writer.write(&cluster, number);
        if number % SWITCH_EVERY == 0 {
            fleet.switch(random.random_range(0..CLIENTS));
            let poll = poll_clients(&fleet, &sidecars, &mut apps, &mut trackers);
            tokio::try_join!(write, poll)?;
        } else {
            write.await?;
        }
        if number % FAULT_EVERY == 0 {
            active_fault = inject_fault(&mut cluster, &mut random).await?;
        }
        if number % FAULT_EVERY == FAULT_LENGTH
            && let Some(fault) = active_fault.take()
        {
            end_fault(&mut cluster, fault)?;
        }
    }
    // One has begun with the last change.
    if let Some(fault) = active_fault {
        end_fault(&mut cluster, fault)?;
    }
    wait::until(
        "everybody has the last change",
        CONVERGE_TIMEOUT,
        async || {
            poll_clients(&fleet, &sidecars, &mut apps, &mut trackers).await?;
            let lagging = trackers.iter().find(|item| item.last < changes);
            ensure!(
                lagging.is_none(),
                "{:?}",
                lagging.map(|item| (&item.name, item.last))
            );
            Ok::<_, anyhow::Error>(())
        },
    )
    .await?;
    for item in &trackers {
        eprintln!(
            "{}: {} versions, none older than the one before",
            item.name, item.versions
        );
        ensure!(
            item.versions >= MIN_VERSIONS,
            "{} has shown little",
            item.name
        );
    }
    Ok(())
}

/// Looks at what everybody has applied since the last look.
async fn poll_clients(
    fleet: &Fleet,
    sidecars: &[Sidecar],
    apps: &mut [XdsWatcher],
    trackers: &mut [VersionTracker],
) -> anyhow::Result<()> {
    for (number, trackers) in trackers.iter_mut().take(CLIENTS).enumerate() {
        for resource in fleet.take_updates(number) {
            if let Some(number) = parse_version(resource.body.as_deref().unwrap_or_default()) {
                trackers.observe(number)?;
            }
        }
    }
    for (sidecar, trackers) in sidecars.iter().zip(&mut trackers[CLIENTS..]) {
        if let Some(number) = applied_version(sidecar).await? {
            trackers.observe(number)?;
        }
    }
    let rest = trackers.iter_mut().skip(CLIENTS + sidecars.len());
    for (app, trackers) in apps.iter_mut().zip(rest) {
        for number in app.take_marks()? {
            trackers.observe(number)?;
        }
    }
    Ok(())
}
