//! The files of the examples have each setting that `hub init` advises. They may choose other values.

use std::fs;
use std::process::Command;

use toml::Table;

fn assert_extends(file: &Table, advised: &Table, place: &str) {
    for (key, value) in advised {
        assert!(file.contains_key(key), "{place} lacks {key}");
        if let Some(table) = value.as_table() {
            assert_extends(file[key].as_table().unwrap(), table, &format!("{place}: {key}"));
        }
    }
}

#[test]
fn files_extend_the_output_of_hub_init() {
    let output = harness::wait::output(Command::new(harness::binary()).args(["hub", "init"]));
    let advised: Table = String::from_utf8_lossy(&output.stdout).parse().unwrap();
    assert!(advised.contains_key("hold_on"), "{output:?}");
    for example in ["python", "typescript", "csharp", "java", "go", "shop", "chat"] {
        let path = format!("examples/{example}/hub.toml");
        let file: Table = fs::read_to_string(harness::project(&path)).unwrap().parse().unwrap();
        assert_extends(&file, &advised, &path);
    }
}
