//! The `maille-controller` binary, a thin wrapper around `maille_controller::app`.

use std::process::ExitCode;

/// Writes allocate many small values across threads, which costs the system allocator a quarter of
/// a busy controller's CPU time. jemalloc's settings are in `.cargo/config.toml`.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Smaller thread caches than in `.cargo/config.toml`, whose settings suit the proxy. The caches of
/// a controller's twenty threads would otherwise grow by over a megabyte every five minutes.
#[allow(unsafe_code, reason = "jemalloc reads a C string from this symbol")]
#[unsafe(export_name = "_rjem_malloc_conf")]
static MALLOC_CONF: &[u8; 43] = b"tcache_max:1024,tcache_gc_incr_bytes:65536\0";

fn main() -> ExitCode {
    xds_api::runtime::nss::use_files_and_dns();
    maille_controller::app::main()
}
