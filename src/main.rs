//! The binary `durahub`. All its code is in [`durahub::commands`].

use std::process::ExitCode;

/// The server allocates many small blocks of different sizes, and often frees them on another thread. jemalloc needs
/// less time for this than the system's allocator, and it returns unused memory to the system.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    durahub_static_names::use_only_hosts_file_and_dns();
    durahub::commands::main()
}
