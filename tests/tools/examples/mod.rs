//! The apps in `examples/`: a random test of the shop, both pages in a browser, and the page of the manual.
//!
//! `SHOP_ORDERS=2000 TEST_SEEDS=7 tests/run-with-tools examples::random::three_nodes` runs more and other orders.
//! If `SHOP_DIRECTORY` names an empty directory, the logs and the data of such a run stay there.

mod browser;
mod ended_payment;
mod http_page;
mod random;

use std::process::Command;

use crate::sdks::install;

/// A command that runs a Python module of this repository with the installed SDK.
fn python(module: &str) -> Command {
    let mut command = Command::new(install("python").join("bin/python"));
    command.args(["-m", module]).current_dir(env!("CARGO_MANIFEST_DIR"));
    command.env("no_proxy", "*").env("PYTHONDONTWRITEBYTECODE", "1");
    command
}
