//! The manual agrees with the examples and with the command line, and its index is complete.

use std::collections::BTreeMap;
use std::fs;

use harness::project;

/// The pages for users, by their paths below `docs`.
fn pages() -> BTreeMap<String, String> {
    let mut pages = BTreeMap::new();
    for directory in ["", "concepts/", "patterns/", "reference/"] {
        for entry in fs::read_dir(project("docs").join(directory)).unwrap().map(Result::unwrap) {
            let name = format!("{directory}{}", entry.file_name().display());
            if entry.path().extension().is_some_and(|it| it == "md") {
                pages.insert(name, fs::read_to_string(entry.path()).unwrap());
            }
        }
    }
    pages
}

/// The language and the content of each code block.
fn blocks(page: &str) -> impl Iterator<Item = (&str, &str)> {
    page.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'))
}

fn indented(code: &str, indent: &str) -> String {
    let line = |it: &str| if it.is_empty() { "\n".to_owned() } else { format!("{indent}{it}\n") };
    code.lines().map(line).collect()
}

/// The first line of an excerpt is a comment with the path of its file.
#[test]
fn excerpts_equal_the_examples() {
    let mut count = 0;
    for (name, page) in pages() {
        for (comment, code) in blocks(&page).filter_map(|(_, block)| block.split_once('\n')) {
            let path = comment.trim_start_matches(['#', '/', ' ']);
            if path.starts_with("examples/") {
                let file = fs::read_to_string(project(path)).expect(path);
                let indents = ["", "\t", "    ", "        "];
                let is_equal = indents.iter().any(|it| file.contains(&indented(code, it)));
                assert!(is_equal, "{name}: {path} does not contain:\n{code}");
                count += 1;
            }
        }
    }
    assert!(count > 90, "the test finds only {count} excerpts");
}

#[test]
fn pages_about_the_examples_show_no_other_code() {
    let prefixes = ["tutorial", "patterns/", "testing", "clients", "http", "progress", "chat"];
    for (name, page) in pages() {
        if !prefixes.iter().any(|it| name.starts_with(it)) {
            continue;
        }
        for (language, code) in blocks(&page) {
            let is_excerpt = code.starts_with("# examples/") || code.starts_with("// examples/");
            let is_code = !["sh", "text", "json", "http", "mermaid"].contains(&language);
            assert!(is_excerpt || !is_code, "{name}: this code names no file:\n{code}");
        }
    }
}

#[test]
fn projects_share_their_rules_and_use_this_version() {
    let read = |path: &str| fs::read_to_string(project(path)).unwrap();
    for language in ["typescript", "csharp", "java", "go"] {
        let file = format!("examples/{language}/hub.toml");
        assert_eq!(read(&file), read("examples/python/hub.toml"), "{file}");
    }
    for file in [
        "deploy/packages/java/pom.xml",
        "examples/java/pom.xml",
        "examples/csharp/Orders.Tests/Orders.Tests.csproj",
    ] {
        assert!(read(file).contains(env!("CARGO_PKG_VERSION")), "{file}");
    }
}

#[test]
fn each_page_is_in_the_index_and_has_no_link_to_the_tests() {
    let pages = pages();
    for (name, page) in &pages {
        let is_listed = pages["README.md"].contains(&format!("]({name})"));
        assert!(is_listed || name == "README.md", "the index lacks {name}");
        assert!(!page.contains("../tests/"), "{name} links to the tests");
    }
}

#[test]
fn each_flag_belongs_to_its_command() {
    let help_texts = &*crate::public_interface::HELP_TEXTS;
    let (mut unknown, mut count) = (Vec::new(), 0);
    for (name, page) in pages() {
        let parts = page.split(['`', '\n', '#', '|', '&', ';']);
        for line in parts.filter_map(|it| it.trim().strip_prefix("durahub ")) {
            // A subcommand follows its parent, and the program itself comes first.
            let is_of = |command: &str| {
                command.is_empty() || format!("{line} ").starts_with(&format!("{command} "))
            };
            let (_, help) = help_texts.iter().rfind(|(it, _)| is_of(it)).unwrap();
            for flag in line.split([' ', '=']).filter(|it| it.starts_with("--") && it.len() > 2) {
                count += 1;
                let mut words = help.split(|it: char| !it.is_alphanumeric() && it != '-');
                if !words.any(|it| it == flag) {
                    unknown.push(format!("{name}: {flag} in durahub {line}"));
                }
            }
        }
    }
    assert!(unknown.is_empty(), "{unknown:#?}");
    assert!(count > 100, "the test finds only {count} flags");
}
