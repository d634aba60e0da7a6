//! The Cargo features of the tests. `cargo test` must reuse the build of `cargo run`.
//!
//! Cargo compiles a package again if a dependency of the tests turns on one more feature of it, and then all packages that use
//! it. One such feature can add several minutes to `cargo test`.

use std::collections::BTreeSet;
use std::process::Command;

use harness::wait::output;

fn tree(selection: &[&str]) -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    cargo
        .args(["tree", "--locked", "--color=never", "--prefix=none", "--format={p}|{f}"])
        .args(selection);
    cargo.env_remove("RUSTFLAGS").current_dir(harness::project(""));
    cargo
}

/// The packages of a build, each as "NAME VERSION|FEATURES".
fn packages(tree: &mut Command) -> BTreeSet<String> {
    let tree = output(tree);
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    let text = String::from_utf8(tree.stdout).unwrap();
    // The mark at the end of a line means that the tree has listed the package before.
    text.lines()
        .filter(|it| !it.is_empty())
        .map(|it| it.trim_end_matches(" (*)").to_owned())
        .collect()
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn tests_turn_on_no_further_feature_of_the_servers_dependencies() {
    let server = packages(&mut tree(&["--edges=normal,build"]));
    assert!(server.iter().any(|package| package.starts_with("tokio v")), "{server:?}");
    for selection in [&[][..], &["--package=durahub-long-tests"]] {
        let tests = packages(&mut tree(selection));
        let changed: Vec<_> = server.difference(&tests).collect();
        assert!(
            changed.is_empty(),
            "`cargo test {}` compiles these packages with other features than `cargo run`. Turn on the same features \
             in the [dependencies] of Cargo.toml: {changed:#?}",
            selection.join(" ")
        );
    }
}

/// Otherwise CI would ignore the slow tests, and still pass.
#[test]
fn flag_of_ci_turns_on_the_slow_tests() {
    let features = packages(tree(&[]).env("RUSTFLAGS", "--cfg one_test_build"));
    for name in ["durahub v", "durahub-cluster v", "durahub-engine v", "durahub-runtime v"] {
        let package = features.iter().find(|it| it.starts_with(name)).unwrap();
        assert!(package.contains("slow-tests"), "{package}");
    }
}
