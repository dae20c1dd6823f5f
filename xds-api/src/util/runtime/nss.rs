//! Host name resolution in static binaries: a workaround for glibc NSS.

/// Restricts host lookups to `/etc/hosts` and then the name servers of `/etc/resolv.conf`,
/// regardless of `/etc/nsswitch.conf`. Call it first thing in `main`.
///
/// glibc loads other NSS services, such as Fedora's `myhostname` and `resolve`, from shared
/// libraries. These pull in a second glibc, which makes a statically linked process segfault.
pub fn use_files_and_dns() {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    glibc::set_host_services(c"files dns");
}

#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
mod glibc {
    #![allow(
        unsafe_code,
        reason = "only a glibc function sets this, and it has no safe wrapper"
    )]

    use std::ffi::{CStr, c_char, c_int};

    unsafe extern "C" {
        /// From `nss.h`. Fails only when out of memory, and then changes nothing.
        fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
    }

    pub(super) fn set_host_services(services: &CStr) {
        // SAFETY: both arguments are NUL-terminated strings, and glibc retains neither. A
        // concurrent lookup sees either the old or the new services.
        unsafe { __nss_configure_lookup(c"hosts".as_ptr(), services.as_ptr()) };
    }

    #[cfg(test)]
    mod tests {
        #![allow(clippy::unwrap_used)]
        use std::fs;
        use std::net::ToSocketAddrs;

        use super::*;

        #[test]
        fn host_lookup_loads_no_nss_library() {
            // Simulates an `/etc/nsswitch.conf` with an external service. Debian's glibc ships this
            // one.
            set_host_services(c"hesiod files dns");
            crate::util::runtime::nss::use_files_and_dns();
            let mut addresses = ("localhost", 80).to_socket_addrs().unwrap();
            assert!(addresses.all(|address| address.ip().is_loopback()));
            let maps = fs::read_to_string("/proc/self/maps").unwrap();
            assert!(!maps.contains("libnss_"), "{maps}");
        }
    }
}
