//! Each link to a document leads to an existing file and heading: in documents, alerts, error messages and the chart.

use std::fs;
use std::path::{Path, PathBuf};

use harness::project;

/// Directories with files of tools and servers. The README creates the last two.
const FOREIGN_DIRECTORIES: [&str; 5] = ["target", ".git", "node_modules", ".venv", "durahub-data"];

fn text_files(directory: &Path, found: &mut Vec<(PathBuf, String)>) {
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        let name = path.file_name().unwrap().to_str().unwrap();
        if path.is_file() {
            found.extend(fs::read_to_string(&path).ok().map(|text| (path.clone(), text)));
        } else if path.is_dir() && !FOREIGN_DIRECTORIES.contains(&name) {
            text_files(&path, found);
        }
    }
}

/// The lines of a document that are not in a code block.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    text.split("```").step_by(2).flat_map(str::lines)
}

/// The anchor that GitHub gives to a heading.
fn anchor(heading: &str) -> String {
    let text = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    text.chars().filter(|it| it.is_alphanumeric() || "-_".contains(*it)).collect()
}

fn is_valid(file: &Path, directory: &Path, link: &str) -> bool {
    let (path, wanted) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() { file.to_owned() } else { directory.join(path) };
    let has_anchor = || {
        let text = fs::read_to_string(&target).unwrap();
        prose(&text).any(|line| line.starts_with('#') && anchor(line) == wanted)
    };
    target.exists() && (wanted.is_empty() || has_anchor())
}

#[test]
fn all_links_and_anchors_exist() {
    let (root, mut files, mut broken, mut count) = (project(""), Vec::new(), Vec::new(), 0);
    text_files(&root, &mut files);
    for (file, text) in &files {
        let mut links = Vec::new();
        if file.extension().is_some_and(|it| it == "md") {
            let targets = prose(text).flat_map(|line| line.split("](").skip(1));
            let targets =
                targets.filter_map(|rest| rest.split(')').next()).filter(|it| !it.contains("://"));
            links.extend(targets.map(|link| (file.parent().unwrap(), link)));
        }
        let words = text.split(|it: char| !it.is_ascii_alphanumeric() && !"/.#-_".contains(it));
        let pages = words.filter(|word| word.starts_with("docs/") && word.contains(".md"));
        links.extend(pages.map(|link| (root.as_path(), link.trim_end_matches('.'))));
        count += links.len();
        links.retain(|(directory, link)| !is_valid(file, directory, link));
        broken.extend(links.iter().map(|(_, link)| format!("{}: {link}", file.display())));
    }
    assert!(broken.is_empty(), "{broken:#?}");
    assert!(count > 200, "the test finds only {count} links");
}
