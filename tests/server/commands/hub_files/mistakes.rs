//! Files with mistakes, and files as editors save them.

use super::{SHOP, export, hub, line, shop};

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn each_mistake_has_its_line_and_nothing_changes() {
    let server = shop().await;
    for (right, wrong, message) in [
        ("\"shop\"", "\"a b\"", "line 1: task_hub: a name must have"),
        ("task_hub", "task_hb", "line 1: task_hb: unknown key; did you mean task_hub?"),
        ("hold", "hodl", "line 2: on_nondeterminism: write fail, hold"),
        (
            "completed",
            "on_nondeterminism",
            "line 5: on_nondeterminism: this key belongs at the beginning",
        ),
        ("\"30d\"", "30", "line 5: completed: write a time"),
        ("\"30d\"", "“30d”", "typographic quotes"),
        (".order", ".*", "line 7: this is not valid TOML"),
        (".order", ".Shop.Order", "needs quotes, as in [orchestrations.\"shop.Order\"]"),
        ("deadline", "timeout", "line 8: timeout: unknown key; did you mean deadline?"),
        ("\"3d\"", "\"0s\"", "line 8: deadline: is out of range"),
        ("on_cancel", "on_deadline", "line 9: on_deadline: unknown key; did you mean on_cancel?"),
        ("undo_order", "off", "line 10: undoes: there is no handler"),
        ("activities", "activites", "line 12: activites: unknown key; did you mean activities?"),
        ("= 5", "= 0", "line 13: concurrent: 0 is a pause"),
        ("= 5", "= 5\nConcurrent = 6", "two spellings"),
        (
            "= 5",
            "= 5\n[activities.Charge]\nconcurrent = 6",
            "another table of this name sets it too",
        ),
        ("concurrent = 5", "per_tag = 'tenant'", "line 13: per_tag: needs concurrent"),
        ("0 3", "0 25", "line 17: cron: "),
        ("start = \"report\"", "", "line 16: schedules.nightly: start: is missing"),
        ("start", "first = 'tomorrow'\nstart", "line 18: first: write an absolute time"),
        ("start", "input = 'secret'\nstart", "line 18: input: this text is not JSON"),
        ("start", "version_name = 1.10\nstart", "line 18: version_name: put the value into quotes"),
        ("start", "paused = true\nstart", "line 18: paused: a file has no pauses"),
        (SHOP, "# nothing", "the file is empty"),
    ] {
        let file = SHOP.replace(right, wrong).replace("2m", "9m");
        assert!(
            !hub(&server, "apply --prune", file).await.code(2).says(message).err.contains("secret")
        );
    }
    let rules: String =
        (0..99).map(|number| format!("[activities.a{number}]\nconcurrent = 1\n")).collect();
    hub(&server, "apply", SHOP.to_owned() + &rules).await.code(4).says("101 limits");
    assert_eq!(export(&server, "shop").await, SHOP);

    let two = SHOP.replace("3d", "soon").replace("concurrent", "concurent");
    hub(&server, "apply --task-hub new", two).await.code(2).says("line 8").says("line 13");
    line(&server, "hub export new").await.code(3);
}

#[tokio::test]
async fn encodings_and_line_ends_make_no_difference() {
    let server = shop().await;
    let file = format!("{SHOP}input = '''\n[\n\"Zoë\"]'''\n");
    hub(&server, "apply", &file).await.code(0);
    let of_windows = format!("\u{feff}{}", file.replace('\n', "\r\n"));
    let utf16 = of_windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [utf16, of_windows.into_bytes(), file.replace('\n', "\r").into_bytes()] {
        hub(&server, "diff", bytes).await.code(0);
    }
    hub(&server, "diff", b"# Zo\xeb").await.code(2).says("save it as UTF-8");
}
