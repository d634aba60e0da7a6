//! Fuzz targets for all bytes that a node reads from outside or from its disk. `tests/fuzz/run` runs them with libFuzzer.
//!
//! A target must not panic, hang or allocate much memory. `tests/simulation/fuzz_inputs.rs` runs the targets with
//! the stored inputs.

mod calls;
mod messages;

use std::io::Write as _;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use durahub_cluster::testing::fuzz;
use durahub_cluster::{NodeConfig, Storage};
use flate2::Compression;
use flate2::write::GzEncoder;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use tempfile::TempDir;

pub use calls::{grpc, peer_frames};
pub use fuzz::snapshots;

use crate::config::{Config, Flags};
use durahub_api::instances::filter as language;
use durahub_backup::{Choice, Location, RestoreOptions, StoredBackup};
use durahub_base::auth::jwt::{self, Expiry, KeySet};
use durahub_base::auth::roles::GrantRule;
use durahub_base::auth::{JwtSettings, KeySource, signatures, tokens as token_file};
use durahub_base::telemetry::spans::SpanParent;
use durahub_runtime::dispatch::queue::token::CompletionToken;

/// A time in 2027, in nanoseconds since the Unix epoch.
const NOW: i64 = 1_800_000_000_000_000_000;

fn directory_with(files: &[(&str, &[u8])]) -> TempDir {
    let directory = tempfile::tempdir().expect("a temporary folder");
    for (name, content) in files {
        std::fs::write(directory.path().join(name), content).expect("the folder is writable");
    }
    directory
}

/// Records and segment files of the Raft log.
pub fn log_records(input: &[u8]) {
    fuzz::log_records(input, &directory_with(&[]).path().join("log"));
}

/// A backup. The input is its manifest, a zero byte, and the snapshot of partition 1.
pub fn backup_files(input: &[u8]) {
    let mut parts = input.splitn(2, |byte| *byte == 0);
    let (manifest, rest) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let mut gzip = GzEncoder::new(Vec::new(), Compression::none());
    gzip.write_all(&fuzz::snapshot_with_checksums(rest)).expect("a vector accepts bytes");
    let snapshot = gzip.finish().expect("a vector accepts bytes");
    let files = [("manifest.json", manifest), ("partition-1.snapshot.gz", &snapshot)];
    // The input is also a part of the file with the checksums.
    let mut checksums = [rest, b"\n"].concat();
    for (name, content) in files {
        let hash = data_encoding::HEXLOWER.encode(&token_file::hash(content));
        checksums.extend(format!("{hash}  {name}\n").bytes());
    }
    let directory = directory_with(&[files[0], files[1], ("SHA256SUMS", &checksums)]);
    let restore = async {
        let backup =
            StoredBackup::find(&Location::parse(&directory.path().to_string_lossy())?).await?;
        backup.verify(None).await?;
        let backup = Choice::from(backup);
        let config = NodeConfig::new(1, Storage::Memory, 1, std::sync::Arc::new(|| (NOW, 1)));
        backup
            .restore(&directory.path().join("data"), config.clone(), &RestoreOptions::default())
            .await?;
        let options = RestoreOptions { repartition: Some(2), ..Default::default() };
        backup.restore(&directory.path().join("other"), config, &options).await
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let _ = runtime.expect("a runtime").block_on(restore);
}

/// JSON Web Tokens and their key sets, the tokens file, grants, completion tokens and trace headers.
pub fn tokens(input: &[u8]) {
    signatures::install();
    let text = String::from_utf8_lossy(input);
    let settings = JwtSettings {
        keys: KeySource::File("unused".into()),
        issuer: "issuer".into(),
        audience: vec!["durahub".into()],
        clock_skew: Duration::from_secs(60),
        name_claim: "sub".into(),
    };
    let key = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("a valid seed");
    let public = URL_SAFE_NO_PAD.encode(key.public_key());
    let keys = format!(r#"{{"keys": [{{"kty": "OKP", "crv": "Ed25519", "x": "{public}"}}]}}"#);
    let keys = KeySet::parse(keys.as_bytes()).expect("a valid key set");
    let checked = jwt::check(&text, &keys, &settings, Expiry::Checked);
    assert!(checked.is_err(), "a token without a signature is valid");

    // The lines are the header and the claims of a token with a correct signature, and another key set.
    if let [header, claims, other_keys @ ..] = &text.lines().collect::<Vec<_>>()[..] {
        let signed = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
        let token = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(key.sign(signed.as_bytes())));
        for keys in KeySet::parse(other_keys.concat().as_bytes()).iter().chain([&keys]) {
            let _ = jwt::check(&token, keys, &settings, Expiry::Checked);
        }
    }
    token_file::read(&directory_with(&[("tokens", input)]).path().join("tokens"), &mut Vec::new());
    let _ = (GrantRule::parse(&text), SpanParent::parse(&text), CompletionToken::from_text(&text));
    if let Some(token) = CompletionToken::from_text(&URL_SAFE_NO_PAD.encode(input)) {
        assert_eq!(CompletionToken::from_text(&token.to_text()), Some(token));
    }
}

/// A configuration file. Lines such as `#DURAHUB_PARTITIONS=3` are also environment variables.
pub fn configuration(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let load = |content: &[u8], variables: &str| {
        let directory = directory_with(&[("durahub.toml", content)]);
        let mut flags = Flags::default();
        flags.config = Some(directory.path().join("durahub.toml"));
        Config::load(&flags, |name| {
            let mut lines = variables.lines().filter_map(|line| line.strip_prefix('#'));
            lines.find_map(|line| Some(line.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
        })
    };
    match load(input, &text) {
        // `durahub config` prints a file that the node must accept.
        Ok(config) => drop(load(config.to_toml().as_bytes(), "").expect("a valid configuration")),
        Err(errors) => drop(errors.to_string()),
    }
}

/// The filter language of lists and jobs.
pub fn filter(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let parse = |text: &str| language::parse(text, Default::default(), NOW);
    let _ = (parse(&text), parse(&language::with_fixed_times(&text, NOW)));
    if let Ok(filter) = parse(&format!("name:{}", durahub_base::input::words::exactly(&text))) {
        assert_eq!(filter.name, text, "a quoted value keeps its meaning");
    }
}
