//! How a process finds hosts by their names.

/// Has this process look into `/etc/hosts` and then ask the name servers in `/etc/resolv.conf`, whatever else `/etc/nsswitch.conf` names. To be called first of all.
///
/// glibc takes the rest from shared libraries, as `myhostname` and `resolve` on Fedora. These bring another glibc along, by which a process that is linked
/// statically ends with a segmentation fault.
pub fn by_files_and_dns() {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    glibc::set_host_services(c"files dns");
}

#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
mod glibc {
    #![allow(
        unsafe_code,
        reason = "only a function of glibc's own sets this, and nothing safe calls it"
    )]

    use std::ffi::{CStr, c_char, c_int};

    unsafe extern "C" {
        /// Of `nss.h`. It fails only where there is no memory, and changes nothing then.
        fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
    }

    pub(super) fn set_host_services(services: &CStr) {
        // SAFETY: both are texts with a zero at their end, of which glibc keeps none. Who looks a name up meanwhile finds the old services or the new ones.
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
            // As where `/etc/nsswitch.conf` names more than glibc has in itself. This library comes with Debian's glibc.
            set_host_services(c"hesiod files dns");
            crate::host_names::by_files_and_dns();
            let mut addresses = ("localhost", 80).to_socket_addrs().unwrap();
            assert!(addresses.all(|address| address.ip().is_loopback()));
            let maps = fs::read_to_string("/proc/self/maps").unwrap();
            assert!(!maps.contains("libnss_"), "{maps}");
        }
    }
}
