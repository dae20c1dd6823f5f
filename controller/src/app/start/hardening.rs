//! Process hardening: no core dumps, no memory access by other processes, and a private umask.

use rustix::fs::Mode;
use rustix::process::{
    DumpableBehavior, Resource, Rlimit, set_dumpable_behavior, setrlimit, umask,
};
use tracing::warn;

/// Applies the hardening. A failure is logged and does not prevent startup.
pub(in crate::app) fn apply() {
    // The Raft log holds token hashes and encrypted keys, so only this user may read it.
    umask(Mode::RWXG | Mode::RWXO);
    let zero = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    if let Err(failure) = setrlimit(Resource::Core, zero) {
        warn!(%failure, "cannot disable core dumps; a core dump would contain private keys");
    }
    if let Err(failure) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
        warn!(%failure, "cannot mark the process as non-dumpable; other processes of the same user could read keys from its memory");
    }
}
