//! Names of workers that people can read.
//!
//! An SDK names its worker `pay-1:12:` with a UUID, or sends no name, so that only the address remains. The dashboard shows
//! "Python process 12 at pay-1" and "Go worker at 10.0.0.5" instead. A name that a person has chosen stays as it is.

use std::net::SocketAddr;

use super::view::{HubReport, Worker};
use crate::model::HubView;

/// A part of the name of an SDK or of its gRPC library, and the language that it stands for.
const LANGUAGES: [(&str, &str); 7] = [
    ("-python", "Python"),
    ("-js", "JavaScript"),
    ("grpc-node", "JavaScript"),
    ("-java", "Java"),
    ("-dotnet", ".NET"),
    ("-csharp", ".NET"),
    ("-go/", "Go"),
];

/// The characters between the parts of a name that an SDK has generated.
const SEPARATORS: [char; 2] = [':', ','];

/// The last part of a name counts as random if it is a hexadecimal number of at least this length.
const RANDOM_LENGTH: usize = 16;

/// In a waiting reason, these words follow the name of a worker.
const AFTER_NAME: &str = " (node ";

impl Worker {
    /// Several workers can have the same label. JSON and the command line keep the name.
    pub fn label(&self) -> String {
        label(&self.name, &self.address, &self.sdk)
    }
}

impl HubReport {
    /// Returns the label of the worker with this name, or the name if the worker has disconnected.
    pub fn worker_label(&self, name: &str) -> String {
        let worker = self.workers.iter().find(|it| it.name == name);
        worker.map_or_else(|| name.to_owned(), Worker::label)
    }
}

impl HubView {
    /// Replaces the name of the worker in the text of a waiting reason with its label.
    pub async fn with_worker_label(&self, text: &str) -> String {
        let Some((start, rest)) = text.split_once(AFTER_NAME) else { return text.to_owned() };
        let Ok(report) = self.report().await else { return text.to_owned() };
        let named = report.workers.iter().filter(|it| start.ends_with(it.name.as_str()));
        let Some(worker) = named.max_by_key(|it| it.name.len()) else { return text.to_owned() };
        let before = &start[..start.len() - worker.name.len()];
        format!("{before}{}{AFTER_NAME}{rest}", worker.label())
    }
}

fn label(name: &str, address: &str, sdk: &str) -> String {
    let (start, last) = name.rsplit_once(SEPARATORS).unwrap_or(("", name));
    if name == address || (start.is_empty() && is_random(last)) {
        let host = match address.parse::<SocketAddr>() {
            Ok(address) => address.ip().to_string(),
            Err(_) => address.to_owned(),
        };
        return match language(sdk) {
            Some(language) => format!("{language} worker at {host}"),
            None => format!("Worker at {host}"),
        };
    }
    if !is_random(last) {
        return name.to_owned();
    }
    let process = start.rsplit_once(SEPARATORS).filter(|(_, id)| id.parse::<u32>().is_ok());
    match (process, language(sdk)) {
        (Some((host, id)), Some(language)) => format!("{language} process {id} at {host}"),
        (Some((host, id)), None) => format!("Process {id} at {host}"),
        (None, _) => start.to_owned(),
    }
}

fn language(sdk: &str) -> Option<&'static str> {
    LANGUAGES.into_iter().find(|(part, _)| sdk.contains(*part)).map(|(_, language)| language)
}

fn is_random(text: &str) -> bool {
    text.len() >= RANDOM_LENGTH && text.chars().all(|c| c.is_ascii_hexdigit() || c == '-')
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: &str = "10.0.0.5:53422";
    const UUID: &str = "3f2a9c1e-7b4d-4e0a-9c55-0d1e2f3a4b5c";

    #[test]
    fn a_label_has_no_port_and_no_random_number() {
        let hex = UUID.replace('-', "");
        for (name, sdk, expected) in [
            (ADDRESS.to_owned(), "grpc-go/1.56.3", "Go worker at 10.0.0.5"),
            (ADDRESS.to_owned(), "", "Worker at 10.0.0.5"),
            (UUID.to_owned(), "grpc-java-netty/1.59.0", "Java worker at 10.0.0.5"),
            (format!("pay-1:12:{UUID}"), "durabletask-python/1.1", "Python process 12 at pay-1"),
            (format!("pay-1,12,{hex}"), "durabletask-js/0.3", "JavaScript process 12 at pay-1"),
            (format!("pay-1:{UUID}"), "grpc-dotnet/2.67.0", "pay-1"),
            ("billing:7".to_owned(), "grpc-go/1.56.3", "billing:7"),
        ] {
            assert_eq!(label(&name, ADDRESS, sdk), expected, "{name}");
        }
    }
}
