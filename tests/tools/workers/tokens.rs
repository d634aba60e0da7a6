//! Short-lived tokens for workers.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use harness::security::{self, Signer};
use tokio::task::JoinSet;

/// Writes a new token into a file every second.
pub(super) struct Issuer {
    pub(super) lasting_token: String,
    _renewals: JoinSet<()>,
    directory: tempfile::TempDir,
}

impl Issuer {
    pub(super) fn start(lifetime_seconds: u64) -> Issuer {
        let (directory, signer) = (tempfile::tempdir().unwrap(), Signer::new("one"));
        fs::write(directory.path().join("keys.json"), security::key_set(&[&signer])).unwrap();
        let token = move |seconds: u64| {
            signer.token(&serde_json::json!({ "role": "app", "exp": security::now() + seconds }))
        };
        let (lasting_token, file) = (token(3600), directory.path().join("token"));
        let renew = move || {
            fs::write(file.with_extension("new"), token(lifetime_seconds)).unwrap();
            fs::rename(file.with_extension("new"), &file).unwrap();
        };
        renew();
        let mut renewals = JoinSet::new();
        renewals.spawn(async move {
            let mut seconds = tokio::time::interval(Duration::from_secs(1));
            loop {
                seconds.tick().await;
                renew();
            }
        });
        Issuer { lasting_token, _renewals: renewals, directory }
    }

    pub(super) fn token_file(&self) -> PathBuf {
        self.directory.path().join("token")
    }

    pub(super) fn server_args(&self) -> Vec<String> {
        vec![
            "--auth-mode=jwt".into(),
            format!("--auth-jwt-jwks-file={}", self.directory.path().join("keys.json").display()),
            format!("--auth-jwt-issuer={}", security::ISSUER),
            format!("--auth-jwt-audience={}", security::AUDIENCE),
            "--auth-jwt-clock-skew=0s".into(),
            "--auth-grants=claim.role:app=contributor@*".into(),
        ]
    }
}
