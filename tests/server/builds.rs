//! The tests reuse the build of `cargo run`.
//!
//! Cargo compiles a package again if a dependency of the tests turns on one more feature of it, and then all packages that use
//! it. One such feature can add several minutes to `cargo test`.

use std::collections::BTreeSet;
use std::process::Command;

use harness::wait::output;

/// The packages of a build, each as "NAME VERSION|FEATURES".
fn packages(selection: &[&str]) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--locked", "--prefix=none", "--format={p}|{f}"]);
    // The flags of CI turn on a feature on purpose.
    cargo.env_remove("RUSTFLAGS");
    let tree = output(cargo.args(selection).current_dir(harness::project("")));
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    let text = String::from_utf8(tree.stdout).unwrap();
    // The mark at the end of a line means that the tree has listed the package before.
    text.lines()
        .filter(|it| !it.is_empty())
        .map(|it| it.trim_end_matches(" (*)").to_owned())
        .collect()
}

#[test]
fn tests_turn_on_no_further_feature_of_the_servers_dependencies() {
    let server = packages(&["--edges=normal,build"]);
    assert!(server.iter().any(|package| package.starts_with("tokio v")), "{server:?}");
    for selection in [&[][..], &["--package=durahub-long-tests"]] {
        let tests = packages(selection);
        let changed: Vec<_> = server.difference(&tests).collect();
        assert!(
            changed.is_empty(),
            "`cargo test {}` compiles these packages with other features than `cargo run`. Turn on the same features \
             in the [dependencies] of Cargo.toml: {changed:#?}",
            selection.join(" ")
        );
    }
}
