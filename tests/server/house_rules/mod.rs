//! Reads all source files and fails if one breaks a house rule.
//!
//! The rules are in `tidy.rs`. The tests also check bad samples, so that a check that finds nothing is noticed.

mod source;
mod tidy;

use std::path::PathBuf;

use source::Source;

/// All `.rs` files of the project, as path from the root and text.
fn files() -> Vec<(String, String)> {
    let root = harness::project("");
    let mut directories: Vec<PathBuf> = ["src", "tests", "benches", "proto", "engine", "cluster"]
        .iter()
        .map(|f| root.join(f))
        .collect();
    let mut files = Vec::new();
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(&directory).into_iter().flatten().map(Result::unwrap) {
            let path = entry.path();
            if path.is_dir() {
                directories.extend((entry.file_name() != "target").then_some(path));
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let name = path.strip_prefix(&root).unwrap().to_str().unwrap().replace('\\', "/");
                files.push((name, std::fs::read_to_string(&path).unwrap()));
            }
        }
    }
    files.sort();
    files
}

fn assert_none(violations: Vec<String>) {
    assert!(
        violations.is_empty(),
        "\n{} violations:\n  {}\n",
        violations.len(),
        violations.join("\n  ")
    );
}

#[test]
fn every_file_is_tidy() {
    let files = files();
    assert!(files.iter().any(|(path, _)| path == "src/lib.rs"));
    let mut all: Vec<_> = files
        .iter()
        .flat_map(|(path, text)| tidy::violations(path, text, &Source::read(text)))
        .collect();
    all.extend(tidy::directory_violations(&files));
    assert_none(all);
}

#[test]
fn untidy_samples_are_found() {
    let verdict = |text: &str| tidy::violations("a.rs", text, &Source::read(text));
    assert_eq!(verdict("//! Module.\n\nfn f() { let todo = \"todo!()\"; }"), Vec::<String>::new());
    let pauses = "//! Module.\nfn f() { while x { sleep(1); } }\n\
        #[cfg(test)]\nmod a { fn load() { while x { call(); sleep(1); } } }";
    assert_eq!(verdict(pauses), Vec::<String>::new());
    let test = "//! S.\n#[cfg(test)]\nmod a { fn f() {";
    for (text, found) in [
        ("fn f() {}".to_owned(), "module comment"),
        ("".to_owned(), "module comment"),
        ("/// Not a module doc.\nfn f() {}".to_owned(), "module comment"),
        ("//! S.\nfn f() { todo!() }".to_owned(), ":2: todo!"),
        ("//! S.\n#[cfg(test)]\nmod tests { fn f() { dbg!(1); } }".to_owned(), ":3: dbg!"),
        ("//! S.\n// FIXME later".to_owned(), "FIXME"),
        (format!("{test} while !x(|| {{ y }}) {{ a::sleep(b(1)).await; }} }} }}"), ":3: waits"),
        (format!("{test} while x {{ std::thread::yield_now() }} }} }}"), ":3: waits"),
        (format!("//! S.\n{}", "\n".repeat(tidy::LONGEST_FILE)), "801 lines"),
    ] {
        assert!(verdict(&text).iter().any(|line| line.contains(found)), "{found} in {text:?}");
    }
    let text = "//! S.\nfn f() { g(Instant::now() + time) }";
    let verdict = |path| tidy::violations(path, text, &Source::read(text)).len();
    assert_eq!([verdict("src/gateway/a.rs"), verdict("src/runtime/dispatch/a.rs")], [1, 0]);

    let file = |path: &str, text: &str| (path.to_owned(), text.to_owned());
    let comment = "//! Module.\n";
    let good = [
        file("src/lib.rs", comment),
        file("src/a/mod.rs", comment),
        file("src/a/b.rs", ""),
        file("tests/x/y.rs", ""),
    ];
    assert_eq!(tidy::directory_violations(&good), Vec::<String>::new());
    let bad = [
        file("src/lib.rs", comment),
        file("src/a/mod.rs", "mod b;"),
        file("cluster/src/b/c.rs", ""),
    ];
    assert_eq!(tidy::directory_violations(&bad).len(), 2);
}
