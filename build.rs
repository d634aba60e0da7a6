//! Passes the commit of this build to the binary, because many builds have the same version number.
//!
//! The variable `BUILD_COMMIT` names the commit if the sources are no git checkout, as in the build of the image.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo:rerun-if-env-changed=BUILD_COMMIT");
    // A debug build keeps its commit until a source changes. Otherwise each commit would link all tests again.
    let is_release = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let moves = if is_release { git(&["rev-parse", "--git-path", "logs/HEAD"]) } else { None };
    let watched = ["src", "cluster/src", "engine/src"].into_iter().chain(moves.as_deref());
    for path in watched.filter(|path| Path::new(path).exists()) {
        println!("cargo:rerun-if-changed={path}");
    }
    let named = std::env::var("BUILD_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = named.or_else(|| git(&["rev-parse", "HEAD"])).unwrap_or_default();
    println!("cargo:rustc-env=BUILD_COMMIT={}", commit.get(..7).unwrap_or(&commit));
    enlarge_stack_on_windows();
}

/// Gives the main thread the 8 MiB that it has on Linux. Microsoft's default is 1 MiB.
fn enlarge_stack_on_windows() {
    let target = std::env::var("TARGET").unwrap_or_default();
    if target.contains("windows") {
        let option = if target.ends_with("msvc") { "/STACK:" } else { "-Wl,--stack," };
        println!("cargo:rustc-link-arg-bins={option}{}", 8 << 20);
    }
}

/// Returns the output of a git command. The repository of a directory above the sources does not count.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(["--git-dir", ".git"]).args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
