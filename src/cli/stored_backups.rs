//! `durahub backup list` and `durahub backup verify`.

use std::path::Path;

use durahub_backup::{
    Inventory, Location, Period, StoredBackup, format_millis, format_time, periods,
};
use serde_json::{Value, json};

use super::connect::Output;
use super::output::{self, print};

pub(crate) async fn verify(
    from: &Location,
    key_file: Option<&Path>,
    format: Output,
) -> anyhow::Result<()> {
    let backup = StoredBackup::find(from).await?;
    backup.warning.as_deref().inspect(|warning| output::note(warning));
    backup.verify(key_file).await?;
    let inventory = Inventory::read(from).await?;
    for (_, error) in &inventory.unreadable {
        output::note(&format!("{error:#}"));
    }
    let mut periods = periods(&inventory).await?;
    for period in &mut periods {
        period.verify(key_file).await?;
    }
    if backup.manifest.is_encrypted() && key_file.is_none() {
        output::note(
            "only the checksums were compared; add --secret-key-file to check that your key decrypts the backup",
        );
    }
    if !backup.manifest.is_encrypted() && key_file.is_some() {
        output::note("the backup is not encrypted, so --secret-key-file was not needed");
    }
    if format == Output::Json {
        return output::print_json(&with_period(&backup, &periods));
    }
    let mut text = format!("{} is intact\n", describe(&backup));
    for period in periods {
        let (first, last) = (format_millis(period.first_millis), format_millis(period.last_millis));
        text += &format!("the chain {} is intact from {first} to {last}\n", period.chain.directory);
    }
    print(&text)
}

pub(crate) async fn list(location: &Location, format: Output) -> anyhow::Result<()> {
    let inventory = Inventory::read(location).await?;
    let periods = periods(&inventory).await?;
    for problem in periods.iter().filter_map(|period| period.problem.as_ref()) {
        output::note(&problem.to_string());
    }
    let mut backups = Vec::new();
    for directory in inventory.directories {
        backups.push(match StoredBackup::open(&directory).await {
            Ok(Some(backup)) => with_period(&backup, &periods),
            // Some stores keep the directory of a deleted backup.
            Ok(None) if !directory.has_files().await? => continue,
            Ok(None) => json!({"backup": directory.to_string(), "state": "incomplete"}),
            Err(error) => {
                json!({"backup": directory.to_string(), "state": "unreadable", "error": format!("{error:#}")})
            }
        });
    }
    if format == Output::Json {
        return output::print_json(&backups);
    }
    if backups.is_empty() {
        return print(&format!("{location} contains no backups\n"));
    }
    print(&output::list(
        ["BACKUP", "STATE", "SIZE", "PARTITIONS", "ENCRYPTED"],
        &backups,
        |backup| {
            let text =
                |key: &str| output::escape_controls(backup[key].as_str().unwrap_or_default());
            let number = |key: &str, format: fn(u64) -> String| {
                backup[key].as_u64().map_or_else(|| "-".to_owned(), format)
            };
            let partitions = number("partitions", |count| count.to_string());
            let is_encrypted = backup["encryptedFor"].as_array().map(|keys| !keys.is_empty());
            let encrypted = is_encrypted.map_or("-", |is| if is { "yes" } else { "no" }).to_owned();
            [text("backup"), text("state"), number("bytes", output::size), partitions, encrypted]
        },
    ))?;
    let head = ["CHAIN", "RESTORABLE FROM", "UNTIL", "SIZE"];
    print(&output::further_list(head, &periods, |period| {
        [
            output::escape_controls(&period.chain.directory.to_string()),
            format_millis(period.first_millis),
            format_millis(period.last_millis),
            output::size(period.bytes()),
        ]
    }))
}

/// Describes a backup, and the period of the continuous backup in which it lies.
fn with_period(backup: &StoredBackup, periods: &[Period]) -> Value {
    let mut value = as_json(backup);
    if let Some(period) = periods.iter().find(|period| period.has_base(backup)) {
        value["restorable"] = json!({
            "chain": period.chain.directory.to_string(),
            "from": format_millis(period.first_millis),
            "until": format_millis(period.last_millis),
            "bytes": period.bytes(),
            "error": period.problem.as_ref().map(ToString::to_string),
        });
    }
    value
}

pub fn describe(backup: &StoredBackup) -> String {
    let (time, size) = (format_time(backup.manifest.time), output::size(backup.manifest.bytes));
    let encrypted = if backup.manifest.is_encrypted() { ", encrypted" } else { "" };
    format!("the backup {} (state of {time}, {size}{encrypted})", backup.directory)
}

pub(crate) fn as_json(StoredBackup { directory, manifest, .. }: &StoredBackup) -> Value {
    json!({
        "backup": directory.to_string(),
        "state": "complete",
        "time": format_time(manifest.time),
        "cluster": manifest.cluster,
        "partitions": manifest.partitions,
        "bytes": manifest.bytes,
        "version": manifest.version,
        "encryptedFor": manifest.encrypted_for,
    })
}
