//! The `maille-controller` binary, a thin wrapper around `maille_controller::app`.

use std::process::ExitCode;

/// Writes allocate many small values across threads, which costs the system allocator a quarter of
/// a busy controller's CPU time. jemalloc's settings are in `.cargo/config.toml`.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    xds_api::runtime::nss::use_files_and_dns();
    maille_controller::app::main()
}
