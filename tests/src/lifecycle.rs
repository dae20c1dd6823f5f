//! The seeded test of life cycles, for hosts and for Kubernetes.
//!
//! Clients send forbidden requests without pause, while a sequence of steps stops, kills, delays
//! and revokes processes, and edits, renames and deletes objects. No application may receive such a
//! request, unless a step has printed a warning that names the policy. The mesh and the edits are
//! in `tests/fixtures/lifecycle`.
//!
//! Clients also send permitted requests. None may fail in a sequence that only releases versions,
//! rolls them back and delays the clients' proxies.
//!
//! | Variable | Effect |
//! |---|---|
//! | `LIFECYCLE_SEED` | The seed of the first random sequence. Each further one adds 1. |
//! | `LIFECYCLE_SEQUENCES` | The number of random sequences |
//! | `LIFECYCLE_STEPS` | Runs these sequences instead: one on each line, with `;` between steps |
//! | `LIFECYCLE_KEEP_GOING` | Continues after a leak, and lists the distinct faults at the end |

mod edit;

mod scenario;

mod sequence;

mod oracle;

mod application;

mod load;

mod platform;

mod hosts;

mod kubernetes;

mod runner;

use anyhow::ensure;
use futures_util::future::join_all;

use crate::kubernetes::Kubernetes;
use crate::sidecar::SidecarKind;

use oracle::Oracle;
use scenario::{Environment, Scenario};

pub use sequence::Sequences;

/// The names of the policies that each target can have.
pub const POLICIES: [&str; 6] = ["allow", "deny", "jwt", "authorizer", "basic", "limit"];

/// A mesh on hosts needs a quarter of a core, so a long run is divided among several.
const MAX_MESHES: usize = 4;
/// Fewer are not worth the start of another mesh.
const MIN_SEQUENCES: usize = 2;

/// Runs sequences on hosts, whose servers have this kind of sidecar. Each target has those of
/// `policies` that it supports. Fails if a request leaks, or the mesh does not recover.
pub async fn run_on_hosts(
    servers: SidecarKind,
    policies: &[&str],
    sequences: Sequences,
) -> anyhow::Result<()> {
    let sources = sequences.sources()?;
    let share = sources.len().div_ceil(MAX_MESHES).max(MIN_SEQUENCES);
    let meshes = sources.chunks(share).map(async |sources| {
        let scenario = Scenario::load(Environment::Hosts, policies)?;
        let oracle = Oracle::default();
        let hosts = hosts::Hosts::start(&scenario, &oracle, servers).await?;
        runner::run(hosts, &scenario, &oracle, sources).await
    });
    let errors = join_all(meshes).await.into_iter().filter_map(Result::err);
    let errors = Vec::from_iter(errors.map(|error| format!("{error:#}")));
    ensure!(errors.is_empty(), "{}", errors.concat());
    Ok(())
}

/// Installs the mesh in a cluster, and runs sequences through kubectl. Fails as [`run_on_hosts`].
pub async fn run_on_kubernetes(
    cluster: &mut Kubernetes,
    sequences: Sequences,
) -> anyhow::Result<()> {
    let scenario = Scenario::load(Environment::Kubernetes, &POLICIES)?;
    let oracle = Oracle::default();
    let pods = kubernetes::Pods::install(cluster, &scenario, &oracle).await?;
    runner::run(pods, &scenario, &oracle, &sequences.sources()?).await
}
