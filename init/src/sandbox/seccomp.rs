//! The system calls that a confined proxy may make. As in a container runtime, all others fail.

use std::collections::BTreeMap;

use libc::*;
use seccompiler::{BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition};
use seccompiler::{SeccompFilter, SeccompRule};

#[rustfmt::skip]
const ALLOWED: &[c_long] = &[
    // Descriptors.
    SYS_read, SYS_readv, SYS_pread64, SYS_preadv, SYS_write, SYS_writev, SYS_pwrite64, SYS_pwritev,
    SYS_lseek, SYS_close, SYS_close_range, SYS_dup, SYS_dup3, SYS_fcntl, SYS_ioctl, SYS_flock,
    SYS_pipe2, SYS_splice, SYS_eventfd2,
    // Files.
    SYS_openat, SYS_fstat, SYS_newfstatat, SYS_statx, SYS_fstatfs, SYS_statfs, SYS_faccessat,
    SYS_faccessat2, SYS_readlinkat, SYS_getdents64, SYS_getcwd, SYS_mkdirat, SYS_unlinkat,
    SYS_renameat2, SYS_fchmod, SYS_fchmodat, SYS_fchown, SYS_fchownat, SYS_ftruncate,
    SYS_fsync, SYS_fdatasync, SYS_umask,
    // Sockets.
    SYS_socket, SYS_socketpair, SYS_bind, SYS_listen, SYS_accept, SYS_accept4, SYS_connect,
    SYS_shutdown, SYS_getsockname, SYS_getpeername, SYS_getsockopt, SYS_setsockopt, SYS_sendto,
    SYS_sendmsg, SYS_sendmmsg, SYS_recvfrom, SYS_recvmsg, SYS_recvmmsg,
    // Waiting and time.
    SYS_epoll_create1, SYS_epoll_ctl, SYS_epoll_pwait, SYS_ppoll, SYS_pselect6, SYS_futex,
    SYS_nanosleep, SYS_clock_nanosleep, SYS_clock_gettime, SYS_clock_getres, SYS_gettimeofday,
    SYS_sched_yield, SYS_restart_syscall,
    // Memory.
    SYS_brk, SYS_mmap, SYS_munmap, SYS_mremap, SYS_mprotect, SYS_madvise, SYS_memfd_create,
    // Processes and signals.
    SYS_execve, SYS_exit, SYS_exit_group, SYS_wait4, SYS_waitid, SYS_kill, SYS_tgkill,
    SYS_pidfd_open, SYS_pidfd_send_signal, SYS_rt_sigaction, SYS_rt_sigprocmask, SYS_rt_sigreturn,
    SYS_sigaltstack, SYS_set_tid_address, SYS_set_robust_list, SYS_rseq, SYS_prctl, SYS_prlimit64,
    SYS_setsid,
    // Facts about the process.
    SYS_getpid, SYS_getppid, SYS_gettid, SYS_getuid, SYS_geteuid, SYS_getgid, SYS_getegid,
    SYS_getgroups, SYS_getrusage, SYS_getrandom, SYS_getcpu, SYS_sched_getaffinity, SYS_sysinfo,
    SYS_uname,
];

/// The calls that newer architectures lack.
#[cfg(target_arch = "x86_64")]
#[rustfmt::skip]
const ALLOWED_LEGACY: &[c_long] = &[
    SYS_arch_prctl, SYS_access, SYS_open, SYS_stat, SYS_lstat, SYS_readlink, SYS_mkdir, SYS_rmdir,
    SYS_unlink, SYS_rename, SYS_chmod, SYS_chown, SYS_dup2, SYS_poll, SYS_epoll_wait, SYS_time, SYS_renameat,
];
/// `renameat`, which the `libc` crate does not name here.
#[cfg(target_arch = "aarch64")]
const ALLOWED_LEGACY: &[c_long] = &[38];

/// The flags with which `clone` would create a namespace.
const NAMESPACE_FLAGS: c_int = CLONE_NEWCGROUP
    | CLONE_NEWIPC
    | CLONE_NEWNET
    | CLONE_NEWNS
    | CLONE_NEWPID
    | CLONE_NEWUSER
    | CLONE_NEWUTS;

/// Confines the calling thread, and all that it starts.
pub(super) fn install() -> Result<(), seccompiler::Error> {
    let calls = ALLOWED.iter().chain(ALLOWED_LEGACY);
    let mut rules: BTreeMap<_, _> = calls.map(|call| (*call, Vec::new())).collect();
    let mask = SeccompCmpOp::MaskedEq(NAMESPACE_FLAGS.cast_unsigned().into());
    let has_no_namespace = SeccompCondition::new(0, SeccompCmpArgLen::Dword, mask, 0)?;
    rules.insert(SYS_clone, vec![SeccompRule::new(vec![has_no_namespace])?]);
    // With this error, libc falls back to an older call. It must for `clone3`, whose flags a filter
    // cannot read.
    let denial = SeccompAction::Errno(ENOSYS.cast_unsigned());
    let architecture = std::env::consts::ARCH.try_into()?;
    let filter = SeccompFilter::new(rules, denial, SeccompAction::Allow, architecture)?;
    seccompiler::apply_filter(&BpfProgram::try_from(filter)?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::net::{TcpListener, TcpStream};
    use std::thread;

    use rustix::io::Errno;

    #[test]
    fn a_confined_thread_has_threads_files_and_sockets_but_no_unlisted_call() {
        let directory = tempfile::tempdir().unwrap();
        let (file, link) = (directory.path().join("file"), directory.path().join("link"));
        let confined = thread::spawn(move || {
            super::install().unwrap();
            let listener = thread::spawn(|| TcpListener::bind("127.0.0.1:0")).join();
            let listener = listener.unwrap().unwrap();
            TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            std::fs::write(&file, "key").unwrap();
            assert_eq!(rustix::fs::symlink(&file, &link), Err(Errno::NOSYS));
            assert_eq!(
                rustix::process::getpriority_process(None),
                Err(Errno::NOSYS)
            );
        });
        confined.join().unwrap();
    }
}
