//! `durahub backup` and `durahub cluster recover`.

use std::io::IsTerminal as _;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use durahub_backup::{BackupKind, Location, PublicKeys, StoredBackup, WriteOptions, format_time};
use durahub_base::input::shell::quote;
use durahub_cluster::admin::AdminClient;
use durahub_cluster::admin::messages::BackupHeader;

use super::cluster::with_exit_code;
use super::connect::{ServerArgs, invalid_argument};
use super::failure::{EXIT_CODES, Failure};
use super::output::{self, print};
use super::stored_backups::{as_json, describe, list, verify};

/// Explains locations in the help of the commands.
pub const LOCATIONS: &str = "A location is a directory, s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or gs://BUCKET/PREFIX. S3 needs the \
    variable AWS_REGION, and Azure needs AZURE_STORAGE_ACCOUNT_NAME. Unless the machine has a role or an identity, also set \
    AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, AZURE_STORAGE_ACCOUNT_KEY, or GOOGLE_APPLICATION_CREDENTIALS. Other stores with \
    the interface of S3 also need AWS_ENDPOINT_URL, and AWS_ALLOW_HTTP=true without TLS.";

/// Arguments of `durahub backup`.
#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true, after_help = format!("{LOCATIONS}\n\n{EXIT_CODES}"))]
pub struct BackupArgs {
    #[command(subcommand)]
    command: Option<BackupCommand>,
    /// Location for the backup. The command creates a new directory in it.
    #[arg(long, value_name = "LOCATION", required = true)]
    to: Option<String>,
    #[command(flatten)]
    encryption: EncryptionArgs,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Args)]
struct EncryptionArgs {
    /// Encrypt the backup for this public key of age. Repeat the flag for more keys. Without it and without the
    /// variable DURAHUB_BACKUP_ENCRYPT_TO, the setting backup.encrypt_to of the node applies.
    #[arg(long, value_name = "KEY", value_delimiter = ',')]
    encrypt_to: Vec<String>,
}

impl EncryptionArgs {
    /// clap does not check the keys, because its error would show a secret key that was given by mistake.
    fn keys(&self) -> Result<Option<PublicKeys>, Failure> {
        let variable = std::env::var("DURAHUB_BACKUP_ENCRYPT_TO").unwrap_or_default();
        let mut texts = self.encrypt_to.clone();
        if texts.is_empty() && !variable.trim().is_empty() {
            texts.extend(variable.split(',').map(str::to_owned));
        }
        let keys = (!texts.is_empty()).then(|| PublicKeys::parse(&texts));
        keys.transpose().map_err(|error| invalid_argument(error.context("--encrypt-to")))
    }
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// List the backups in a location, the oldest first, and the times that continuous backups can restore.
    List {
        /// Location that contains the backups.
        #[arg(long, value_name = "LOCATION")]
        from: String,
    },
    /// Read a backup, and compare its files with their checksums.
    Verify {
        /// A backup, or a location. For a location, the command checks the newest complete backup, and all changes that
        /// continuous backups have stored.
        #[arg(long, value_name = "LOCATION")]
        from: String,
        /// File with the secret key of an encrypted backup. With it, the command also decrypts all files.
        #[arg(long, value_name = "FILE")]
        secret_key_file: Option<PathBuf>,
    },
}

/// Arguments of `durahub cluster recover`.
#[derive(Debug, Args)]
#[command(after_help = LOCATIONS)]
pub(crate) struct RecoverArgs {
    /// Location for the backup. The command creates a new directory in it.
    #[arg(long, value_name = "LOCATION")]
    to: String,
    #[command(flatten)]
    encryption: EncryptionArgs,
    /// Accept the loss that the command prints.
    #[arg(long)]
    yes: bool,
}

/// Runs `durahub backup` and prints its output.
pub async fn run(args: BackupArgs) -> anyhow::Result<()> {
    let format = args.server.output;
    match args.command {
        Some(BackupCommand::List { from }) => list(&parse_location(&from)?, format).await,
        Some(BackupCommand::Verify { from, secret_key_file }) => {
            verify(&parse_location(&from)?, secret_key_file.as_deref(), format).await
        }
        None => {
            let location = parse_location(&args.to.unwrap_or_default())?;
            let keys = args.encryption.keys()?;
            let client = args.server.connect_as_operator().await?;
            let backup = store(client, &location, keys).await.map_err(with_exit_code)?;
            format.print(&format!("{} is stored\n", describe(&backup)), &as_json(&backup))
        }
    }
}

async fn store(
    client: AdminClient,
    location: &Location,
    keys: Option<PublicKeys>,
) -> anyhow::Result<StoredBackup> {
    // The channel of the client connects again after it has lost its node.
    let begin = || {
        let mut client = client.clone();
        async move { client.backup(false).await }
    };
    let warn = |error: &anyhow::Error| output::note(&format!("{error:#}; the backup starts again"));
    let options = WriteOptions { kind: BackupKind::Manual, keys, link: None };
    let (directory, _) =
        durahub_backup::write_with_retries(location, &options, begin, warn).await?;
    StoredBackup::find(&directory).await
}

/// Runs `durahub cluster recover` and prints its output.
pub(crate) async fn recover(args: &RecoverArgs, client: &mut AdminClient) -> anyhow::Result<()> {
    let (location, keys) = (parse_location(&args.to)?, args.encryption.keys()?);
    let stream = client.backup(true).await?;
    print(&describe_loss(&stream.header))?;
    if !args.yes && !is_confirmed().await? {
        let text = "nothing was stored; add --yes to accept this loss";
        return Err(Failure::usage(text).into());
    }
    let options = WriteOptions { kind: BackupKind::Recovered, keys, link: None };
    let (directory, manifest) = durahub_backup::write(&location, stream, &options).await?;
    let key_file = if manifest.is_encrypted() { " --secret-key-file FILE" } else { "" };
    print(&format!(
        "The remaining data is stored. Stop all nodes of the old cluster, and create the new cluster with:\n  \
         durahub restore --from {}{key_file}\n",
        quote(&directory.to_string())
    ))
}

/// Asks the user at a terminal. Without a terminal, the answer is no.
async fn is_confirmed() -> anyhow::Result<bool> {
    if !std::io::stdin().is_terminal() {
        return Ok(false);
    }
    print("Type yes to accept this loss: ")?;
    let answer = tokio::task::spawn_blocking(|| std::io::stdin().lines().next().transpose());
    Ok(answer.await??.is_some_and(|answer| answer.trim() == "yes"))
}

fn describe_loss(header: &BackupHeader) -> String {
    let groups: Vec<u32> = (0..=header.partitions).collect();
    let table = output::list(["PARTITION", "FROM NODE", "LOSS"], &groups, |&group| {
        let source = header.sources.iter().find(|source| source.group == group);
        let subject = if group == 0 { "changes of task hubs and jobs" } else { "calls" };
        let loss = match source.map(|it| (it.has_quorum, it.position.unwrap_or_default().time)) {
            None => "no replica remains: all its instances are lost".to_owned(),
            Some((true, _)) => "none".to_owned(),
            Some((false, 0)) => format!("all {subject} may be lost"),
            Some((false, time)) => format!("{subject} after {} may be lost", format_time(time)),
        };
        let node = source.map_or_else(|| "-".to_owned(), |source| source.node.to_string());
        [group.to_string(), node, loss]
    });
    let silent: Vec<String> = header.silent_nodes.iter().map(u64::to_string).collect();
    format!("These nodes do not answer, and count as lost: {}\n\n{table}", silent.join(", "))
        + "\nLost calls can include acknowledged starts, events and results. Activities without a result run again.\n\
           The partitions may end at different times. So a message between two instances, such as the result of a\n\
           child or the release of a lock, may be lost or arrive twice. If the missing nodes can return, start them\n\
           instead: that loses nothing.\n\n"
}

pub fn parse_location(location: &str) -> Result<Location, Failure> {
    Location::parse(location).map_err(invalid_argument)
}
