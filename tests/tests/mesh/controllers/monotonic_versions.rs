//! Config versions never go backwards. Thousands of changes are written while clients switch
//! controllers at random and controllers are killed, stopped and deposed. Every version that a
//! client applies is checked against the write order.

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

/// The number of changes between controller switches of a random client.
const SWITCH_EVERY: u64 = 10;
/// The number of changes between controller faults.
const FAULT_EVERY: u64 = 400;
/// The number of changes for which a fault lasts.
const FAULT_LENGTH: u64 = 100;
const CLIENTS: usize = 12;
/// The timeout of one write attempt, because a stopped controller never responds.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(700);
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time from the last change until every client has it.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Each client must see this many versions. One that sees only the last proves nothing.
const MIN_VERSIONS: u64 = 50;
/// A version marker is this prefix followed by nine digits.
const VERSION_PREFIX: &str = "mark-";

/// Returns a route for the Service `told` that contains a version marker.
pub(crate) fn versioned_route(number: u64) -> String {
    let path = json!({"type": "Exact", "value": format!("/versions/{VERSION_PREFIX}{number:09}")});
    let backends = json!([{"name": "told", "port": 80}]);
    let rule = json!({"matches": [{"path": path}], "backendRefs": backends});
    route("told", &json!([rule, {"backendRefs": backends}]))
}

/// Finds the version marker in a text or an encoded message.
pub(crate) fn parse_version(bytes: &[u8]) -> Option<u64> {
    let start = bytes
        .windows(VERSION_PREFIX.len())
        .position(|item| item == VERSION_PREFIX.as_bytes())?;
    let digits = bytes.get(start + VERSION_PREFIX.len()..)?.get(..9)?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// The versions that one client was seen to apply.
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
            "{name} went back from version {last} to {number}"
        );
        self.versions += u64::from(number > last);
        self.last = number;
        Ok(())
    }
}

/// A writer that stays with one controller for as long as it responds.
struct Writer {
    /// The client id. With the sequence number, it deduplicates old attempts that a resumed
    /// controller forwards.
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

    /// Retries a write until it is acknowledged.
    async fn write(&mut self, cluster: &Cluster, number: u64) -> anyhow::Result<()> {
        let deadline = Instant::now() + WRITE_TIMEOUT;
        loop {
            let result =
                tokio::time::timeout(ATTEMPT_TIMEOUT, self.try_once(cluster, number)).await;
            match result.context("no response").flatten() {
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
        let client = self.client.as_mut().context("no connection")?;
        let change = (self.name.as_str(), number);
        cluster::apply_as(client, change, &versioned_route(number))
            .await
            .map(drop)
    }
}

/// Kills a controller, stops it like a paused machine, or transfers leadership.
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
            process
                .context("the controller is not running")?
                .signal(Signal::STOP)?;
            Ok(Some((index, false)))
        }
        _ => {
            // This may fail if the leader has changed meanwhile.
            let output = cluster.cli(&["members", "transfer"]).await?;
            eprintln!("leader transfer: {:?}", output.code);
            Ok(None)
        }
    }
}

fn end_fault(cluster: &mut Cluster, (index, killed): (usize, bool)) -> anyhow::Result<()> {
    if killed {
        return cluster.start(index);
    }
    let process = cluster.controllers[index].process.as_ref();
    process
        .context("the controller is not running")?
        .signal(Signal::CONT)
}

/// Returns the version in the config dump of a native or Envoy sidecar.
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
    let changes = tier::short_or_full(1_200, 10_000);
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
    // A fault starts with the last change.
    if let Some(fault) = active_fault {
        end_fault(&mut cluster, fault)?;
    }
    wait::until(
        "every client has the last change",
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
            "{} saw too few versions",
            item.name
        );
    }
    Ok(())
}

/// Records the versions that each client has applied since the last poll.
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
