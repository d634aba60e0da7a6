//! Endpoints: a URL, or a connection string such as `Endpoint=URL;TaskHub=NAME;Authentication=None`.

use std::str::FromStr;

use super::{bare, choice};

/// The address of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerAddress {
    pub url: String,
    /// The task hub of a connection string.
    pub task_hub: Option<String>,
}

impl FromStr for ServerAddress {
    type Err = String;

    /// Reads the keys of a connection string in any order, and ignores the keys that only concern the SDKs.
    fn from_str(text: &str) -> Result<ServerAddress, String> {
        let text = bare(text);
        if !text.contains(['=', ';']) {
            return Ok(ServerAddress { url: text.to_owned(), task_hub: None });
        }
        let (mut url, mut task_hub) = (None, None);
        // A comma also ends a pair, but the list of tenants in Azure's strings contains commas too.
        let parts = text.split(';').flat_map(|part| {
            part.split(',').enumerate().filter(|(index, it)| *index == 0 || it.contains('='))
        });
        for (_, part) in parts.filter(|(_, part)| !part.trim().is_empty()) {
            let (key, value) = part.split_once('=').ok_or(
                "a part of the connection string has no key; write Endpoint=URL;TaskHub=NAME",
            )?;
            let (key, value) = (key.trim(), bare(value));
            let field = match key {
                _ if choice::is(key, "Endpoint") => &mut url,
                _ if choice::is(key, "TaskHub") => &mut task_hub,
                _ if means_task_hub(key) => {
                    return Err(format!("{key} is no key; did you mean TaskHub?"));
                }
                _ if choice::most_similar(key, ["Endpoint"]).is_some() => {
                    return Err(format!("{key} is no key; did you mean Endpoint?"));
                }
                _ => continue,
            };
            if value.is_empty() || field.replace(value.to_owned()).is_some_and(|old| old != value) {
                return Err(format!("{key} needs exactly one value"));
            }
        }
        Ok(ServerAddress { url: url.ok_or("a connection string needs Endpoint=URL")?, task_hub })
    }
}

/// Whether the name of a key or of a variable looks like a name for the task hub.
pub fn means_task_hub(name: &str) -> bool {
    let letters: String = name.chars().filter(char::is_ascii_alphabetic).collect();
    choice::most_similar(&letters, ["taskhub", "taskhubname", "hub", "hubname"]).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_is_a_url_or_a_connection_string() {
        let azure = "Endpoint=https://a;Authentication=DefaultAzure;TaskHub=b;ClientID=1;TenantId=2;\
                     AdditionallyAllowedTenants=3,4;TokenFilePath=/t;";
        for (text, url, hub) in [
            ("http://a:8080", "http://a:8080", None),
            ("'a:8080'", "a:8080", None),
            (
                "Endpoint=http://a:1;TaskHub=orders;Authentication=None",
                "http://a:1",
                Some("orders"),
            ),
            ("\"Endpoint=http://a:1;TaskHub=orders\"", "http://a:1", Some("orders")),
            ("Endpoint=http://a:1, TaskHub='orders'", "http://a:1", Some("orders")),
            (" taskhub = b; endpoint = https://a ", "https://a", Some("b")),
            (azure, "https://a", Some("b")),
        ] {
            let address: ServerAddress = text.parse().unwrap();
            assert_eq!((address.url.as_str(), address.task_hub.as_deref()), (url, hub));
        }
    }

    #[test]
    fn a_near_miss_does_not_select_the_default_task_hub() {
        let error = |text: &str| text.parse::<ServerAddress>().unwrap_err();
        for key in [
            "TaskHubName",
            "Hub",
            "HubName",
            "Task Hub",
            "task_hub",
            "task-hub",
            "TaksHub",
            "TaskHubs",
        ] {
            assert!(
                error(&format!("Endpoint=a;{key}=shop")).ends_with("did you mean TaskHub?"),
                "{key}"
            );
        }
        for (text, part) in [
            ("Endpont=a;TaskHub=b", "did you mean Endpoint?"),
            ("TaskHub=b;Authentication=None", "needs Endpoint=URL"),
            ("Endpoint=a;shop", "has no key"),
            ("Endpoint=a;TaskHub=", "TaskHub needs exactly one value"),
            ("Endpoint=a;TaskHub=b;TaskHub=c", "TaskHub needs exactly one value"),
        ] {
            assert!(error(text).contains(part), "{text}: {}", error(text));
        }
    }
}
