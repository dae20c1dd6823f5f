//! The traffic from which `cli/packaging/pgo` records a profile. It measures nothing.
//!
//! The compiler optimizes code that this traffic misses for size, so it is random and varied. It
//! shares no load with the benchmarks, whose figures therefore hold for traffic that the compiler
//! has not seen.

use std::time::Duration;

use crate::mesh::Mesh;

mod application;
mod clients;
mod mesh;
mod messages;

/// One client leaves the proxies idle between events, and many make them batch their work.
const CLIENT_COUNTS: [usize; 3] = [1, 6, 48];
const LOAD_DURATION: Duration = Duration::from_secs(1);

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    maille_tests::proc_stats::raise_open_files()?;
    let mesh = Mesh::start().await?;
    for target in &mesh.targets {
        clients::await_ready(target).await?;
        for count in CLIENT_COUNTS {
            clients::send(target, count, LOAD_DURATION).await?;
        }
    }
    mesh.stop().await
}
