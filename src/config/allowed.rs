//! Defines which values a setting allows.
//!
//! The declaration of each setting calls a function of this module. The general functions are:
//!
//! - [`any`], [`within`], [`checked`] and [`text`] for a single value;
//! - [`or`] for an optional value;
//! - [`list`] and [`pairs`] for several values.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::Ipv6Addr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;

use axum::http::Uri;
use clap::ValueEnum;
use durahub_base::input::age_key;
use toml::Value;

use super::values::SettingType;

pub(super) use durahub_base::auth::is_secure_url;

/// The allowed values of a setting of type `T`, and their text form.
pub(super) struct Allowed<T> {
    /// Placeholder for the value in the help text.
    pub(super) placeholder: &'static str,
    /// Description of the allowed values. The text completes the sentence "allowed is …".
    pub(super) text: String,
    /// Parses a TOML value. Returns `None` if the value is not allowed.
    pub(super) parse: Box<dyn Fn(&Value) -> Option<T>>,
    /// Converts a value of the setting to a TOML value that `parse` accepts.
    pub(super) print: Box<dyn Fn(&T) -> Value>,
}

impl<T> Allowed<T> {
    fn new(
        placeholder: &'static str,
        text: &str,
        parse: impl Fn(&Value) -> Option<T> + 'static,
        print: impl Fn(&T) -> Value + 'static,
    ) -> Allowed<T> {
        let (parse, print) = (Box::new(parse), Box::new(print));
        Allowed { placeholder, text: text.to_owned(), parse, print }
    }
}

/// Converts a single TOML value to text, without blanks at its ends. So users can write a number with or without
/// quotation marks: `8` or `"8"`.
fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.trim().to_owned()),
        Value::Integer(number) => Some(number.to_string()),
        Value::Float(number) => Some(number.to_string()),
        Value::Boolean(is_on) => Some(is_on.to_string()),
        Value::Datetime(_) | Value::Array(_) | Value::Table(_) => None,
    }
}

/// Returns the items of a TOML array as texts. A single text is split at its commas. An empty text has no items.
fn items_of(value: &Value) -> Option<Vec<String>> {
    if let Value::Array(items) = value {
        return items.iter().map(text_of).collect();
    }
    let text = text_of(value)?;
    let items = text.split(',').map(|item| item.trim().to_owned());
    Some(if text.is_empty() { Vec::new() } else { items.collect() })
}

/// Allows all values for which `is_allowed` returns true. `text` describes these values.
pub(super) fn checked<T: SettingType>(
    text: &str,
    is_allowed: impl Fn(&T) -> bool + 'static,
) -> Allowed<T> {
    let parse = move |value: &Value| T::parse(&text_of(value)?).filter(&is_allowed);
    Allowed::new(T::PLACEHOLDER, text, parse, T::print)
}

/// Allows all values of a type.
pub(super) fn any<T: SettingType>() -> Allowed<T> {
    checked(T::KIND, |_| true)
}

/// Allows the values in a range.
pub(super) fn within<T: SettingType + PartialOrd>(range: RangeInclusive<T>) -> Allowed<T> {
    let text = format!("{} from {} to {}", T::KIND, range.start().print(), range.end().print());
    checked(&text.replace('"', ""), move |value| range.contains(value))
}

/// Allows the numbers for a limit. The number 0 means that there is no limit.
pub(super) fn limit() -> Allowed<u32> {
    let text = "a whole number from 0 to 1000000000; 0 is no limit";
    checked(text, |limit| *limit <= 1_000_000_000)
}

/// Allows all texts for which `is_allowed` returns true. `text` describes these texts.
pub(super) fn text(
    placeholder: &'static str,
    text: &str,
    is_allowed: impl Fn(&str) -> bool + 'static,
) -> Allowed<String> {
    Allowed { placeholder, ..checked(text, move |text: &String| is_allowed(text)) }
}

/// Makes a setting optional. The text `word` stands for `None`.
pub(super) fn or<T: 'static>(word: &'static str, value: Allowed<T>) -> Allowed<Option<T>> {
    let Allowed { placeholder, text, parse, print } = value;
    let text = match word {
        "" => format!("{text}, or empty"),
        word => format!("{word}, or {text}"),
    };
    let parse = move |value: &Value| match text_of(value) {
        Some(text) if text.eq_ignore_ascii_case(word) => Some(None),
        _ => parse(value).map(Some),
    };
    let print = move |value: &Option<T>| value.as_ref().map_or_else(|| word.into(), &print);
    Allowed::new(placeholder, &text, parse, print)
}

/// Like [`or`], for a field whose type cannot change. The text `word` stands for the default of this type.
pub(super) fn or_zero<T: Copy + Default + PartialEq + 'static>(
    word: &'static str,
    value: Allowed<T>,
) -> Allowed<T> {
    let Allowed { placeholder, text, parse, print } = or(word, value);
    let parse = move |value: &Value| parse(value).map(Option::unwrap_or_default);
    let print = move |value: &T| print(&Some(*value).filter(|it| *it != T::default()));
    Allowed::new(placeholder, &text, parse, print)
}

/// Allows the path of a file. An empty text means that there is no file.
pub(super) fn file(kind: &str) -> Allowed<Option<PathBuf>> {
    // A setting appears in logs, so it must not be the secret itself.
    let is_path = |path: &PathBuf| !age_key::contains_secret(&path.to_string_lossy());
    or("", checked(&format!("the path of a {kind}"), is_path))
}

/// Allows the variant names of an enum.
pub(super) fn one_of<T: ValueEnum + 'static>() -> Allowed<T> {
    let name = |value: &T| value.to_possible_value().map(|name| name.get_name().to_owned());
    let names: Vec<_> = T::value_variants().iter().filter_map(name).collect();
    let text = names.join(", ");
    let text = text.rsplit_once(", ").map(|(first, last)| format!("{first} or {last}"));
    let parse = |value: &Value| T::from_str(&text_of(value)?, true).ok();
    Allowed::new("NAME", &text.unwrap_or_default(), parse, move |value| {
        name(value).unwrap_or_default().into()
    })
}

/// Allows a list, either comma-separated or as a TOML array. `item` checks each value, and `is_allowed` checks the
/// whole list. The list takes its description from `item`.
pub(super) fn list<T: 'static>(
    item: Allowed<T>,
    is_allowed: impl Fn(&[T]) -> bool + 'static,
) -> Allowed<Vec<T>> {
    let Allowed { placeholder, text, parse, print } = item;
    let parse = move |value: &Value| {
        let items = items_of(value)?.into_iter().map(|item| parse(&item.into()));
        items.collect::<Option<Vec<_>>>().filter(|items| is_allowed(items))
    };
    let print = move |items: &Vec<T>| items.iter().map(&print).collect::<Vec<_>>().into();
    Allowed::new(placeholder, &text, parse, print)
}

/// Allows the word `none` for an empty list.
pub(super) fn none_or<T: 'static>(list: Allowed<Vec<T>>) -> Allowed<Vec<T>> {
    let Allowed { placeholder, text, parse, print } = list;
    let parse = move |value: &Value| match items_of(value)?.as_slice() {
        [none] if none.eq_ignore_ascii_case("none") => Some(Vec::new()),
        _ => parse(value),
    };
    let print = move |items: &Vec<T>| if items.is_empty() { "none".into() } else { print(items) };
    Allowed::new(placeholder, &format!("none, or a list of {text}"), parse, print)
}

/// Allows `KEY=VALUE` pairs with different keys, separated by commas or as a TOML array.
pub(super) fn pairs<K: Ord + FromStr + Display + 'static>(
    placeholder: &'static str,
    text: &str,
    is_allowed: impl Fn(&BTreeMap<K, String>) -> bool + 'static,
) -> Allowed<BTreeMap<K, String>> {
    let parse = move |value: &Value| {
        let mut pairs = BTreeMap::new();
        for item in items_of(value)? {
            let (key, value) = item.split_once('=')?;
            if pairs.insert(key.trim().parse().ok()?, value.trim().to_owned()).is_some() {
                return None;
            }
        }
        Some(pairs).filter(&is_allowed)
    };
    Allowed::new(placeholder, text, parse, |pairs| {
        pairs.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().into()
    })
}

/// Ignores the blank items of a list. For example, `a:1,` is the same as `a:1`.
pub(super) fn without_blanks<T: 'static>(list: Allowed<T>) -> Allowed<T> {
    let Allowed { placeholder, text, parse, print } = list;
    let parse = move |value: &Value| {
        let items = items_of(value)?.into_iter().filter(|item| !item.is_empty());
        parse(&items.collect::<Vec<_>>().into())
    };
    Allowed::new(placeholder, &text, parse, print)
}

/// Allows the members of a cluster: node ids with addresses. No id and no address may occur twice.
pub(super) fn cluster_members() -> Allowed<BTreeMap<u64, String>> {
    let text = "a list of ID=HOST:PORT with different ids and addresses, or empty";
    without_blanks(pairs("NODES", text, |members| {
        let addresses: Vec<_> = members.values().collect();
        let are_ids = members.keys().all(|id| (1..1 << 53).contains(id));
        are_ids && are_different(&addresses) && addresses.iter().all(|it| is_host_and_port(it))
    }))
}

pub(super) fn fixed_time() -> Allowed<String> {
    let allowed = "a date and hour such as 2030-01-31T08:00:00Z, or 2030-01-31 08:00 in UTC";
    Allowed::new(
        "DATE",
        allowed,
        |value: &Value| {
            // TOML reads a time without quotes as a type of its own.
            let text = value.as_datetime().map(ToString::to_string).or_else(|| text_of(value))?;
            durahub_base::input::time::fixed(&text).map(|_| text)
        },
        |text: &String| Value::from(text.as_str()),
    )
}

/// A directory or a prefix in a bucket.
pub(super) fn backup_location() -> Allowed<String> {
    text(
        "LOCATION",
        "the path of a directory, s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or gs://BUCKET/PREFIX",
        |text| match text.split_once("://") {
            Some((scheme, rest)) => {
                ["s3", "az", "gs"].contains(&scheme) && rest.starts_with(char::is_alphanumeric)
            }
            None => is_filled(text),
        },
    )
}

/// Allows a list of task hub names.
pub(super) fn hub_names() -> Allowed<Vec<String>> {
    let allowed = "a list of different names of 1 to 64 characters A-Z a-z 0-9 - _";
    let name = text("NAMES", allowed, |name| is_filled(name) && is_name(name, "-_"));
    list(name, |names| !names.is_empty() && are_different(names))
}

/// Like [`hub_names`], but the list may be empty.
pub(super) fn hub_names_or_empty() -> Allowed<Vec<String>> {
    let Allowed { placeholder, text, parse, print } = hub_names();
    let parse = move |value: &Value| {
        if items_of(value)?.is_empty() { Some(Vec::new()) } else { parse(value) }
    };
    Allowed::new(placeholder, &format!("{text}, or empty"), parse, print)
}

/// Allows public keys of `age`. A post-quantum key would be useless beside another key, so `age` refuses that.
pub(super) fn public_keys() -> Allowed<Vec<String>> {
    let allowed =
        "a list of public keys of age (age1…), all post-quantum (age1pq1…) or none, or empty";
    let key = text("KEYS", allowed, |key| age_key::public_key(key).is_ok());
    let is_post_quantum = |key: &String| key.len() > 1000;
    list(key, move |keys| keys.iter().all(is_post_quantum) || !keys.iter().any(is_post_quantum))
}

/// Allows a log filter: a level, or a list of levels and `target=level`. The .NET names of the levels, such as
/// `Information`, are also allowed, because the emulator of the managed service uses them.
pub(super) fn log_filter() -> Allowed<String> {
    let directive = |text: String| match text.rsplit_once('=') {
        Some((target, level)) if !target.trim().is_empty() => {
            Some(format!("{}={}", target.trim(), log_level(level)?))
        }
        Some(_) => None,
        None => log_level(&text).map(str::to_owned),
    };
    let parse = move |value: &Value| {
        let directives: Option<Vec<_>> = items_of(value)?.into_iter().map(directive).collect();
        let filter = directives?.join(",");
        // Targets may contain span filters, which only the crate `tracing_subscriber` can check.
        let is_valid = tracing_subscriber::EnvFilter::try_new(&filter).is_ok();
        (is_valid && !filter.is_empty()).then_some(filter)
    };
    let text = "off, error, warn, info, debug, trace, or a list of these and target=level";
    Allowed::new("FILTER", text, parse, String::print)
}

fn log_level(name: &str) -> Option<&'static str> {
    match name.trim().to_ascii_lowercase().as_str() {
        "off" | "none" => Some("off"),
        "error" | "critical" => Some("error"),
        "warn" | "warning" => Some("warn"),
        "info" | "information" => Some("info"),
        "debug" => Some("debug"),
        "trace" => Some("trace"),
        _ => None,
    }
}

pub(super) fn are_different<T: PartialEq>(items: &[T]) -> bool {
    (1..items.len()).all(|i| !items[..i].contains(&items[i]))
}

pub(super) fn is_filled(text: &str) -> bool {
    !text.is_empty()
}

/// Whether the text has at most 64 characters and contains only ASCII letters, digits and the characters of `others`.
pub(super) fn is_name(text: &str, others: &str) -> bool {
    text.len() <= 64 && text.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
}

/// Whether the text has the form `HOST:PORT`. The host is a name or an IP address, and the port is at least 1.
pub(super) fn is_host_and_port(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(host) => host.parse::<Ipv6Addr>().is_ok(),
        None => {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
            (1..=253).contains(&host.len()) && host.chars().all(is_allowed)
        }
    };
    is_host && port.parse::<u16>().is_ok_and(|port| port > 0)
}

/// Whether the text is a valid URL for a trace collector. The URL must not contain a password, because the node logs
/// the URL.
pub(super) fn is_collector_url(text: &str) -> bool {
    text.parse::<Uri>().is_ok_and(|uri| {
        let is_http = matches!(uri.scheme_str(), Some("http" | "https")) && uri.host().is_some();
        let has_password = uri.authority().is_some_and(|it| it.as_str().contains('@'));
        is_http && !has_password && uri.path() == "/" && uri.query().is_none()
    })
}

/// Whether a text is the address of a web site. Headers and links contain the text, so it must not need escapes.
pub(super) fn is_site_url(text: &str) -> bool {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || ":/.-_~*[]".contains(c));
    let has_host = |uri: Uri| uri.host().is_some() && !uri.path().starts_with("//");
    is_plain
        && (text.starts_with("http://") || text.starts_with("https://"))
        && text.parse().is_ok_and(has_host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hub_names_hold_1_to_64_letters_digits_dashes_and_underscores() {
        let parse = hub_names().parse;
        let longest = "x".repeat(64);
        for good in ["default", "Orders-2_b", "a,b", " a , b ", longest.as_str()] {
            assert!(parse(&Value::from(good)).is_some(), "{good:?}");
        }
        let too_long = "x".repeat(65);
        for bad in ["", "a,,b", "a,", "a b", "häuser", "a/b", "a.b", "a,a", too_long.as_str()] {
            assert_eq!(parse(&Value::from(bad)), None, "{bad:?}");
        }
        assert_eq!(parse(&Value::Array(vec![])), None);
        assert_eq!(parse(&Value::from("a, b")), Some(vec!["a".into(), "b".into()]));
    }

    #[test]
    fn addresses_that_others_dial_have_a_host_and_a_port() {
        for good in ["node-1:8083", "10.0.0.7:1", "[::1]:8083", "d-0.d.ns.svc.cluster.local:8083"] {
            assert!(is_host_and_port(good), "{good}");
        }
        for bad in [
            "",
            "node",
            "node:",
            "node:0",
            "node:70000",
            ":8083",
            "::1:8083",
            "http://node:8083",
            "[x]:1",
        ] {
            assert!(!is_host_and_port(bad), "{bad}");
        }
    }

    #[test]
    fn log_filters_are_levels_and_targets() {
        let parse = |written: &str| (log_filter().parse)(&Value::from(written));
        for (written, filter) in [
            ("info", "info"),
            ("Information", "info"),
            ("WARNING", "warn"),
            ("Critical", "error"),
            ("info, durahub_engine=Trace", "info,durahub_engine=trace"),
        ] {
            assert_eq!(parse(written).as_deref(), Some(filter), "{written}");
        }
        for bad in ["", "loud", "info,", "=info", "durahub=", "durahub=loud"] {
            assert_eq!(parse(bad), None, "{bad:?}");
        }
    }
}
