//! The clock and the disk of a node, which a test can change while the node runs.

use std::os::unix::fs::FileExt as _;

use harness::server::ServerOptions;
use tempfile::{NamedTempFile, TempPath};

use crate::preload::compile;

pub(super) const HOUR: i64 = 3600;

pub(super) struct Machine {
    library: TempPath,
    settings: NamedTempFile,
}

impl Machine {
    /// Takes effect at the next start of the node.
    pub(super) fn of(node: &mut ServerOptions) -> Machine {
        let library = compile("cluster/machine.c");
        let machine = Machine { library, settings: NamedTempFile::new().unwrap() };
        machine.settings.as_file().set_len(24).unwrap();
        machine.host(node);
        machine
    }

    /// Gives another node the same clock and the same disk.
    pub(super) fn host(&self, node: &mut ServerOptions) {
        node.env.push(("LD_PRELOAD".into(), self.library.display().to_string()));
        node.env.push(("MACHINE_FILE".into(), self.settings.path().display().to_string()));
    }

    pub(super) fn set_clock(&self, offset_seconds: i64) {
        self.settings.as_file().write_all_at(&offset_seconds.to_ne_bytes(), 0).unwrap();
    }

    pub(super) fn set_sync_time(&self, millis: i64) {
        self.settings.as_file().write_all_at(&millis.to_ne_bytes(), 8).unwrap();
    }

    pub(super) fn block_reads(&self, is_blocked: bool) {
        self.settings.as_file().write_all_at(&i64::from(is_blocked).to_ne_bytes(), 16).unwrap();
    }
}
