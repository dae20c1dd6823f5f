//! The controller's allocator settings. The linker would drop a misnamed symbol without an error,
//! and only the soak would show the growth.

use anyhow::ensure;
use maille_tests::binaries::Binaries;
use tokio::process::Command;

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
