//! Public and secret keys in the format of the program `age`.

use std::path::Path;

use age::{IdentityFile, NoCallbacks, Recipient, pq, x25519};

const SECRET_PREFIX: &str = "AGE-SECRET-KEY-";

/// Whether a text must not appear in an error or in a log.
pub fn contains_secret(text: &str) -> bool {
    text.to_ascii_uppercase().contains(SECRET_PREFIX)
}

/// Reads a public key. Returns its usual spelling too.
#[allow(deprecated, reason = "the `age-keygen` of most systems creates only X25519 keys")]
pub fn public_key(text: &str) -> Result<(String, Box<dyn Recipient + Send>), &'static str> {
    if contains_secret(text) {
        return Err("this is a secret key; use its public key, which `age-keygen -y FILE` prints");
    }
    // `age-keygen` prints "Public key: age1…", and writes "# public key: age1…" into its file.
    let text = super::bare(text).to_ascii_lowercase();
    let key = text.trim_start_matches(['#', ' ']).trim_start_matches("public key:").trim_start();
    if let Ok(key) = key.parse::<x25519::Recipient>() {
        return Ok((key.to_string(), Box::new(key)));
    }
    if let Ok(key) = key.parse::<pq::Recipient>() {
        return Ok((key.to_string(), Box::new(key)));
    }
    Err(
        "write a public key as `age-keygen` prints it, beginning with age1; separate several keys with commas",
    )
}

/// Reads a file of `age-keygen`. An error completes the sentence "the file …", and contains nothing from the file.
pub fn secret_keys(path: &Path) -> Result<IdentityFile<NoCallbacks>, String> {
    let text = super::file::read(path)?;
    // PowerShell adds the messages of `age-keygen` to a redirected key.
    let keys: Vec<_> =
        text.lines().map(super::bare).filter(|it| it.starts_with(SECRET_PREFIX)).collect();
    let file = if keys.is_empty() {
        None
    } else {
        IdentityFile::from_buffer(keys.join("\n").as_bytes()).ok()
    };
    file.ok_or_else(|| {
        format!("contains no valid secret key; it needs a line that begins with {SECRET_PREFIX}, without a passphrase")
    })
}
