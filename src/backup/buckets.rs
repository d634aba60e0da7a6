//! The object stores of the three clouds. Each reads its endpoint and its credentials from its usual variables.

use std::sync::Arc;

use anyhow::Context as _;
use durahub_base::input::size;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{ClientConfigKey, ObjectStore};

/// Size of a part. S3 and Google allow 10,000 parts, so this size allows a file of 97 GiB.
const PART_BYTES: usize = 10 << 20;
/// The default limit of 30 s for a whole request would end the download of a large snapshot.
const REQUEST_TIMEOUT: &str = "24h";

/// A part of an error of a bucket, and its remedy.
const HINTS: [(&str, &str); 8] = [
    (
        "BlobArchived",
        "; the file is in the archive tier, so rehydrate the backup and its chain first",
    ),
    (
        "InvalidObjectState",
        "; the file is in an archive storage class, so restore the backup and its chain in the bucket first",
    ),
    ("Object Lock", "; for a bucket with Object Lock, set AWS_CHECKSUM_ALGORITHM=sha256"),
    (
        "/latest/api/token",
        "; no credentials are set, and Durahub does not read AWS_PROFILE or ~/.aws, so set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    ),
    (
        "Account must be specified",
        "; set AZURE_STORAGE_ACCOUNT_NAME, because Durahub reads no connection string",
    ),
    (
        "/metadata/identity/oauth2/token",
        "; no credentials are set, so use a workload identity, AZURE_STORAGE_ACCOUNT_KEY or AZURE_USE_AZURE_CLI=true",
    ),
    (
        "AuthorizationPermissionMismatch",
        "; give the identity the role Storage Blob Data Contributor",
    ),
    (
        "/computeMetadata/",
        "; no credentials are set, so use a workload identity or GOOGLE_APPLICATION_CREDENTIALS",
    ),
];

/// Returns `None` for an unknown scheme.
pub(crate) fn open(
    scheme: &str,
    bucket: &str,
) -> object_store::Result<Option<Arc<dyn ObjectStore>>> {
    use ClientConfigKey::{ReadTimeout, Timeout};

    // The HTTP client of the store uses the default of the process. A second installation fails harmlessly.
    let _ = rustls::crypto::ring::default_provider().install_default();
    Ok(Some(match scheme {
        "s3" => Arc::new(
            AmazonS3Builder::from_env()
                .with_bucket_name(bucket)
                // Some stores lack the call for several files, and a backup has few files.
                .with_config(AmazonS3ConfigKey::DisableBulkDelete, "true")
                .with_config(AmazonS3ConfigKey::Client(Timeout), REQUEST_TIMEOUT)
                .with_config(AmazonS3ConfigKey::Client(ReadTimeout), response_timeout())
                .build()?,
        ),
        "az" => Arc::new(
            azure_from_env()
                .with_container_name(bucket)
                .with_config(AzureConfigKey::Client(Timeout), REQUEST_TIMEOUT)
                .with_config(AzureConfigKey::Client(ReadTimeout), response_timeout())
                .build()?,
        ),
        "gs" => Arc::new(
            GoogleCloudStorageBuilder::from_env()
                .with_bucket_name(bucket)
                .with_config(GoogleConfigKey::Client(Timeout), REQUEST_TIMEOUT)
                .with_config(GoogleConfigKey::Client(ReadTimeout), response_timeout())
                .build()?,
        ),
        _ => return Ok(None),
    }))
}

/// AKS ends the address of Entra with a slash, and the library adds another one.
fn azure_from_env() -> MicrosoftAzureBuilder {
    let builder = MicrosoftAzureBuilder::from_env();
    match builder.get_config_value(&AzureConfigKey::AuthorityHost) {
        Some(host) => builder.with_authority_host(host.trim_end_matches('/')),
        None => builder,
    }
}

/// Whether a read has failed because the bucket has moved the file to an archive tier.
pub(crate) fn is_archived(error: &anyhow::Error) -> bool {
    let text = format!("{error:#}");
    text.contains("BlobArchived") || text.contains("InvalidObjectState")
}

/// Returns the end of a sentence with the remedy for an error. Empty if none is known.
pub(crate) fn hint_for(error: &str) -> &'static str {
    HINTS.iter().find(|(sign, _)| error.contains(sign)).map_or("", |(_, hint)| hint)
}

/// The size of a snapshot is unknown before its end, and some stores need equal parts. So only the operator can choose.
/// Like the other settings of a bucket, this one is a variable.
pub(crate) fn part_bytes() -> anyhow::Result<usize> {
    let Some(text) = std::env::var("BACKUP_PART_SIZE").ok().filter(|it| !it.is_empty()) else {
        return Ok(PART_BYTES);
    };
    let bytes = size::parse(&text).ok().filter(|bytes| (5 << 20..=1 << 30).contains(bytes));
    bytes.context("BACKUP_PART_SIZE: write a size from 5MiB to 1GiB")
}

/// The time limit for the response of a bucket. It includes the upload of a part, so it grows with the parts.
fn response_timeout() -> String {
    let minutes = 2 * part_bytes().unwrap_or(PART_BYTES).div_ceil(PART_BYTES);
    format!("{minutes}m")
}
