//! The controller's allocator: its settings, and the gauge of the live heap.

use anyhow::ensure;
use maille_tests::binaries::Binaries;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::object;
use serde_json::json;
use tokio::process::Command;

/// The linker would drop a misnamed symbol without an error.
#[tokio::test]
async fn thread_caches_are_limited() -> anyhow::Result<()> {
    let mut command = Command::new(Binaries::get().controller());
    command.env("_RJEM_MALLOC_CONF", "confirm_conf:true");
    let output = command.arg("--version").output().await?;
    let settings = String::from_utf8_lossy(&output.stderr);
    ensure!(
        settings.contains("Set conf value: tcache_max:1024"),
        "{settings}"
    );
    Ok(())
}

#[tokio::test]
async fn the_heap_gauge_follows_the_stored_objects() -> anyhow::Result<()> {
    const OBJECTS: u64 = 2_000;
    // Less than any object takes.
    const OBJECT_BYTES: u64 = 200;
    let cluster = Cluster::bootstrap(1).await?;
    let controller = &cluster.controllers[0];
    let before = controller.gauge("heap_bytes").await?;
    let workload = |number| object("Workload", &format!("web-{number}"), &json!({}));
    let workloads = Vec::from_iter((0..OBJECTS).map(workload));
    cluster.apply(&workloads.join("\n---\n")).await?;
    let after = controller.gauge("heap_bytes").await?;
    ensure!(
        after >= before + OBJECTS * OBJECT_BYTES,
        "the heap went from {before} to {after} bytes"
    );
    Ok(())
}
