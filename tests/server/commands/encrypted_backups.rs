//! Backups that are encrypted for public keys. `tests/tools/deploy/` reads one with the program `age`.

use std::fs;
use std::path::{Path, PathBuf};

use age::secrecy::ExposeSecret as _;
use age::{pq, x25519};
use durahub_proto::peer::BackupRequest;
use durahub_proto::peer::admin_client::AdminClient;
use harness::TestServer;
use harness::wait::within;
use serde_json::json;

use super::backups::{back_up, names, text};
use super::{greeter, run};

/// Writes a new secret key as `age-keygen` does. Returns the file and the public key.
#[allow(deprecated, reason = "the `age-keygen` of most systems creates only X25519 keys")]
pub(super) fn new_key(directory: &Path, name: &str) -> (PathBuf, String) {
    let (file, key) = (directory.join(name), x25519::Identity::generate());
    let public = key.to_public().to_string();
    fs::write(&file, format!("# public key: {public}\n{}\n", key.to_string().expose_secret()))
        .unwrap();
    (file, public)
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn each_backup_of_the_node_is_encrypted_and_only_a_restore_needs_a_secret_key() {
    let directory = tempfile::tempdir().unwrap();
    let [(_, first), (key, second), (wrong_key, wrong)] =
        ["1", "2", "3"].map(|it| new_key(directory.path(), it));
    let (scheduled, keys) = (directory.path().join("scheduled"), format!("{first}, {second}"));
    let args = ["--partitions=2", "--backup-encrypt-to", &keys, "--backup-to", text(&scheduled)];
    let server = TestServer::start_with_args(&args).await;
    server.client().start("a", "Greet", "\"Ann\"").await;
    server.wait_for_log("stored a scheduled backup").await;
    let backup = back_up(&server, &directory.path().join("manual")).await;
    for from in [&scheduled, backup.parent().unwrap()] {
        let list = run(&server, &["backup", "list", "--from", text(from), "--output=json"]).await;
        assert_eq!(list.code(0).json()[0]["encryptedFor"], json!([first, second]));
    }
    let files = [
        "SHA256SUMS",
        "manifest.json",
        "partition-0.snapshot.gz.age",
        "partition-1.snapshot.gz.age",
        "partition-2.snapshot.gz.age",
    ];
    assert_eq!(names(&backup), files);
    for name in &files[2..] {
        assert!(fs::read(backup.join(name)).unwrap().starts_with(b"age-encryption.org/v1\n"));
    }

    let data = directory.path().join("data");
    let verify = ["backup", "verify", "--from", text(&backup)];
    let restore = ["restore", "--from", text(&backup), "--data-dir", text(&data)];
    let with_key = async |command: &[&str], file: &str| {
        run(&server, &[command, &["--secret-key-file", file]].concat()).await
    };
    run(&server, &verify).await.code(0).says("only the checksums were compared");
    assert_eq!(with_key(&verify, text(&key)).await.code(0).err, "");
    run(&server, &restore).await.code(1).says("--secret-key-file").says(&second);
    let secret = fs::read_to_string(&key).unwrap().lines().last().unwrap().to_owned();
    for command in [&verify[..], &restore] {
        with_key(command, text(&wrong_key)).await.code(1).says("does not fit").says(&wrong);
        with_key(command, text(&backup.join("manifest.json")))
            .await
            .code(1)
            .says("contains no valid secret key");
        assert!(
            !with_key(command, &secret)
                .await
                .code(1)
                .says("save the key in a file")
                .err
                .contains(&secret)
        );
    }
    assert!(!data.exists());

    // PowerShell saves a key in UTF-16, with the line ends of Windows.
    let saved = format!("\u{feff}{}", fs::read_to_string(&key).unwrap().replace('\n', "\r\n"));
    fs::write(&key, Vec::from_iter(saved.encode_utf16().flat_map(u16::to_le_bytes))).unwrap();
    with_key(&restore, text(&key)).await.code(0);
    let args = [
        "--backup-restore-from",
        text(&backup),
        "--backup-secret-key-file",
        text(&key),
        "--partitions=3",
        "--backup-restore-repartition=3",
    ];
    let restored = TestServer::start_with_args(&args).await;
    let _worker = greeter(&restored);
    assert_eq!(restored.client().output("a").await, "\"Hello Ann\"");
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs sha256sum")]
async fn the_flag_replaces_the_keys_of_the_node_and_shows_no_secret_key() {
    let directory = tempfile::tempdir().unwrap();
    let (_, of_node) = new_key(directory.path(), "node");
    let server =
        TestServer::start_with_args(&["--partitions=1", "--backup-encrypt-to", &of_node]).await;
    let (to, file, key) =
        (directory.path().join("backups"), directory.path().join("key"), pq::Identity::generate());
    let (secret, public) =
        (key.to_string().expose_secret().to_owned(), key.to_public().to_string());
    let store =
        async |keys: &str| run(&server, &["backup", "--to", text(&to), "--encrypt-to", keys]).await;
    store("age1wrong").await.code(2).says("--encrypt-to: write a public key");
    store(&format!("{public},{of_node}")).await.code(2).says("post-quantum");
    assert!(!store(&secret).await.code(2).says("this is a secret key").err.contains(&secret));
    for flag in ["--backup-encrypt-to", "--backup-secret-key-file"] {
        assert!(
            !run(&server, &["config", "check", flag, &secret])
                .await
                .code(1)
                .says("(a secret key)")
                .err
                .contains(&secret)
        );
    }
    store(&format!("{of_node} {of_node}")).await.code(2).says("separate several keys with commas");
    run(&server, &["config", "check", "--backup-encrypt-to", ","]).await.code(1);
    assert!(
        !run(&server, &["restore", "--from", "x", &secret]).await.code(2).err.contains(&secret)
    );
    // This is the request of an older command, which would store the rows as they are.
    let mut admin = AdminClient::new(server.client().channel());
    let refused =
        within("the node answers", admin.backup(BackupRequest::default())).await.unwrap_err();
    assert!(refused.message().contains("must be encrypted"), "{refused}");
    assert!(!to.exists());

    store(&format!("Public key: {public}")).await.code(0);
    fs::write(&file, secret).unwrap();
    let verify = ["backup", "verify", "--from", text(&to), "--secret-key-file", text(&file)];
    run(&server, &verify).await.code(0);

    // The checksums cannot show a file that was shortened before they were computed.
    let backup = to.join(&names(&to)[0]);
    let snapshot = backup.join("partition-1.snapshot.gz.age");
    let whole = fs::read(&snapshot).unwrap();
    fs::write(&snapshot, &whole[..whole.len() - 1]).unwrap();
    let mut sums = std::process::Command::new("sh");
    harness::wait::output(
        sums.args(["-c", "sha256sum manifest.json *.age > SHA256SUMS"]).current_dir(&backup),
    );
    run(&server, &verify[..4]).await.code(0);
    run(&server, &verify).await.code(1).says("partition-1.snapshot.gz.age cannot be decrypted");
}
