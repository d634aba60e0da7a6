//! Name look-ups in a program that contains glibc.
//!
//! For a look-up, glibc loads the modules that the host's `nsswitch.conf` names. These modules need the host's own glibc,
//! so they can crash a static program. For example, systemd's `myhostname` does so when it answers for the name of the
//! machine.

/// Makes a static program look up names only in `/etc/hosts` and in DNS, which need no module. Does nothing in other
/// programs. Call it before the program starts a thread.
pub fn use_only_hosts_file_and_dns() {
    #[cfg(all(target_os = "linux", target_env = "gnu", target_feature = "crt-static"))]
    {
        use std::ffi::{c_char, c_int};

        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
        }
        // SAFETY: both strings end with a zero byte, and live as long as the program.
        // The call fails only for an unknown database, or without memory.
        unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
    }
}
