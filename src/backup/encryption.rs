//! Encrypts the snapshot files of a backup in the format of `age`. The manifest and the checksums stay readable, so a
//! list and the retention need no key.

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

use age::stream::StreamWriter;
use age::{Decryptor, Encryptor, Identity, Recipient};
use anyhow::{Context as _, anyhow, ensure};
use bytes::Bytes;
use durahub_base::input::age_key;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};

use super::manifest::hex;

/// The keys for which a backup is encrypted. Without a key, it is not encrypted.
#[derive(Clone, Debug, Default)]
pub struct PublicKeys(Vec<String>);

impl PublicKeys {
    /// Checks keys as a user has written them.
    pub fn parse(texts: &[String]) -> anyhow::Result<PublicKeys> {
        let key = |text: &String| age_key::public_key(text).map(|(key, _)| key);
        let keys = texts.iter().map(key).collect::<Result<_, _>>();
        let keys = PublicKeys(keys.map_err(|problem| anyhow!(problem))?);
        keys.begin_file()?;
        Ok(keys)
    }

    pub(crate) fn texts(&self) -> &[String] {
        &self.0
    }

    /// A short text that differs for other keys. A post-quantum key has 2,000 characters.
    pub(crate) fn fingerprint(&self) -> String {
        hex(digest(&SHA256, self.0.join(",").as_bytes()))
    }

    /// Each file gets a random key of its own.
    pub(crate) fn begin_file(&self) -> anyhow::Result<FileEncryption> {
        let output = Output::default();
        if self.0.is_empty() {
            return Ok(FileEncryption { writer: None, output });
        }
        let keys = self.0.iter().map(|text| age_key::public_key(text));
        let keys = keys.collect::<Result<Vec<_>, _>>().map_err(|problem| anyhow!(problem))?;
        let encryptor =
            Encryptor::with_recipients(keys.iter().map(|(_, key)| &**key as &dyn Recipient));
        let encryptor =
            encryptor.context("use either only post-quantum keys (age1pq1…) or none")?;
        Ok(FileEncryption { writer: Some(encryptor.wrap_output(output.clone())?), output })
    }
}

/// Encrypts one file piece by piece, or leaves the pieces as they are.
pub(crate) struct FileEncryption {
    writer: Option<StreamWriter<Output>>,
    output: Output,
}

impl FileEncryption {
    /// Returns the next bytes of the file.
    pub(crate) fn add(&mut self, piece: Vec<u8>) -> io::Result<Bytes> {
        let Some(writer) = &mut self.writer else { return Ok(piece.into()) };
        writer.write_all(&piece)?;
        Ok(self.output.take())
    }

    /// Returns the last bytes of the file.
    pub(crate) fn finish(self) -> io::Result<Bytes> {
        self.writer.map(StreamWriter::finish).transpose()?;
        Ok(self.output.take())
    }
}

/// The bytes that a `StreamWriter` has written. It offers no access to its output before its end.
#[derive(Clone, Default)]
struct Output(Arc<Mutex<Vec<u8>>>);

impl Output {
    fn take(&self) -> Bytes {
        std::mem::take(&mut *self.0.lock()).into()
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Secret keys, of which at least one fits a backup.
#[derive(Clone)]
pub(crate) struct SecretKeys(Arc<[Box<dyn Identity + Send + Sync>]>);

impl SecretKeys {
    /// Reads a file of keys. One must fit the `public_keys` of the backup, unless that list is empty.
    pub(crate) fn read(path: &Path, public_keys: &[String]) -> anyhow::Result<SecretKeys> {
        let name = path.display().to_string();
        ensure!(
            !age_key::contains_secret(&name),
            "the path of the key file is a secret key; save the key in a file, and name this file"
        );
        let file = age_key::secret_keys(path);
        let file = file.map_err(|problem| anyhow!("the key file {name} {problem}"))?;
        let mut own = Vec::new();
        file.write_recipients_file(&mut own)?;
        let own = String::from_utf8(own)?;
        ensure!(
            public_keys.is_empty() || own.lines().any(|key| public_keys.iter().any(|it| it == key)),
            "the key file {name} does not fit: it has the secret key of {}, but the backup is encrypted for {}",
            describe(own.lines()),
            describe(public_keys.iter().map(String::as_str))
        );
        Ok(SecretKeys(file.into_identities()?.into()))
    }

    pub(crate) fn decrypt<R: Read>(&self, file: R) -> io::Result<impl Read + use<R>> {
        let keys = self.0.iter().map(|key| &**key as &dyn Identity);
        let reader = Decryptor::new(file).and_then(|file| file.decrypt(keys));
        reader.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))
    }
}

/// Lists public keys for an error. A post-quantum key has 2,000 characters, so only its beginning is shown.
pub(crate) fn describe<'a>(keys: impl Iterator<Item = &'a str>) -> String {
    keys.map(|key| format!("{key:.62}")).collect::<Vec<_>>().join(", ")
}
