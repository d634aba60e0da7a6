//! nginx as a gRPC load balancer, with its default settings.

use std::process::{Child, Command};

use harness::ports;

/// The process is killed when this value is dropped.
pub(crate) struct Nginx {
    pub(crate) address: String,
    process: Child,
    _directory: tempfile::TempDir,
}

impl Nginx {
    /// Workers repeat their first call until nginx listens.
    pub(crate) fn start(nodes: impl Iterator<Item = String>) -> Nginx {
        let (directory, address) = (tempfile::tempdir().unwrap(), ports::free().to_string());
        let servers: String = nodes.map(|node| format!("server {node};")).collect();
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let paths = paths.map(|name| format!("{name}_temp_path {name};")).concat();
        let settings = format!(
            "daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {paths}
             upstream nodes {{ {servers} }}
             server {{ listen {address} http2; location / {{ grpc_pass grpc://nodes; }} }} }}"
        );
        std::fs::write(directory.path().join("conf"), settings).unwrap();
        let start = |program| {
            Command::new(program)
                .args(["-e", "log", "-c", "conf", "-p"])
                .arg(directory.path())
                .spawn()
        };
        let process = start("nginx").or_else(|_| start("/usr/sbin/nginx"));
        let process = process.expect("install nginx (Debian: apt-get install nginx-light)");
        Nginx { address, process, _directory: directory }
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
