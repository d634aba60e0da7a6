//! Lets clap read the values of flags with the readers of [`durahub_base::input`], and prints their warnings.

use clap::{Arg, Command};
use durahub_base::clock;
use durahub_base::input::shell::Syntax;
use durahub_base::input::time::{Direction, TimeReader};
use durahub_base::input::words::{key_and_value, quote, words};
use durahub_base::input::{duration, payload, time};
use durahub_engine::time::timestamp;
use prost_types::Timestamp;

use super::output;

/// Adds the rules for all flags: a choice works in any case, a time can begin with `-`, and an empty variable is not set.
pub fn with_common_rules(command: Command) -> Command {
    let with_rules = |arg: Arg| {
        let is_choice = arg.get_action().takes_values() && !arg.get_possible_values().is_empty();
        let is_time =
            arg.get_value_names().is_some_and(|names| names.iter().any(|it| it == "TIME"));
        let variable = arg.get_env().and_then(std::env::var_os);
        let arg = arg.ignore_case(is_choice).allow_hyphen_values(is_time);
        if variable.is_some_and(|value| value.to_string_lossy().trim().is_empty()) {
            arg.env(None)
        } else {
            arg
        }
    };
    command.mut_args(with_rules).mut_subcommands(with_common_rules)
}

/// Lets an option of an action read its value as all options of the command line do.
pub(crate) fn add_parser(option: clap::Arg) -> clap::Arg {
    match option.get_value_names() {
        Some([name]) if name == "JSON" => option.value_parser(parse_json),
        Some([name]) if name == "DURATION" => {
            option.value_parser(|text: &str| duration::parse(text).map(duration::milliseconds))
        }
        _ => option,
    }
}

/// A time, or a whole day. Both ends belong to it.
#[derive(Clone, Copy, Debug)]
pub struct Period {
    pub(crate) first: Timestamp,
    pub(crate) last: Timestamp,
}

fn read_period(text: &str, direction: Direction) -> Result<Period, &'static str> {
    let period = TimeReader::utc(clock::now()).period(text, direction)?;
    let last = period.end.saturating_sub(1).max(period.start);
    Ok(Period { first: timestamp(period.start), last: timestamp(last) })
}

/// Like [`parse_time`], in nanoseconds since the Unix epoch.
pub fn parse_nanos(text: &str) -> Result<i64, &'static str> {
    TimeReader::utc(clock::now()).time(text, Direction::Past)
}

pub(crate) fn parse_period(text: &str) -> Result<Period, &'static str> {
    read_period(text, Direction::Past)
}

/// A duration such as `1h` means the time before now.
pub(crate) fn parse_time(text: &str) -> Result<Timestamp, &'static str> {
    parse_period(text).map(|period| period.first)
}

/// A duration such as `10s` means the time after now.
pub(crate) fn parse_future_time(text: &str) -> Result<Timestamp, &'static str> {
    read_period(text, Direction::Future).map(|period| period.first)
}

/// The beginning or the end of a schedule's period, as the user has typed it.
#[derive(Clone, Debug)]
pub struct Boundary {
    pub(crate) time: Timestamp,
    text: String,
}

impl Boundary {
    pub(crate) fn parse_past(text: &str) -> Result<Boundary, &'static str> {
        Ok(Boundary { time: parse_time(text)?, text: text.to_owned() })
    }

    pub(crate) fn parse_future(text: &str) -> Result<Boundary, &'static str> {
        Ok(Boundary { time: parse_future_time(text)?, text: text.to_owned() })
    }

    /// Warns if the user probably means another time: one in the schedule's zone, or the end of the last day.
    pub(crate) fn warn(&self, flag: &str, is_end: bool, zone_name: &str) {
        if let Some((meant, what)) =
            time::meant_boundary(&self.text, is_end, zone_name, clock::now())
        {
            let (text, time, meant) = (&self.text, self.time, timestamp(meant));
            output::note(&format!(
                "{flag} {text} means {time}; {what} in {zone_name}, write {flag} {meant}"
            ));
        }
    }
}

/// Checks that a payload is JSON, which the SDKs require.
pub(crate) fn parse_json(text: &str) -> Result<String, String> {
    check_json(text, Syntax::LOCAL)
}

/// The error shows how to quote the payload for the shell.
fn check_json(text: &str, shell: Syntax) -> Result<String, String> {
    let text = text.trim_start_matches('\u{feff}');
    if payload::is_json(text) {
        return Ok(text.to_owned());
    }
    // As a text, each of these words would count as true in most languages.
    for (words, json) in
        [(["true", "yes"], "true"), (["false", "no"], "false"), (["null", "none"], "null")]
    {
        if words.iter().any(|word| text.trim().eq_ignore_ascii_case(word)) {
            return Err(format!(
                "this is not JSON; write {json}, or put a text into double quotes"
            ));
        }
    }
    let other_shells = match shell {
        Syntax::Posix => "",
        Syntax::PowerShell => "; in cmd.exe and before PowerShell 7.3, use --input-file",
    };
    let with_double_quotes = text.replace('\'', "\"");
    let json = match text.chars().next() {
        Some('[' | '{') if payload::is_json(&with_double_quotes) => with_double_quotes,
        Some('[' | '{') => {
            return Err("this is not JSON; put the whole value into single quotes, and each name and text into double \
                        quotes, such as '{\"name\": \"Ann\"}'"
                .to_owned() + other_shells);
        }
        Some('@') if !text[1..].contains('@') => {
            return Err(format!(
                "this is not JSON; to send a file, use --input-file {}",
                &text[1..]
            ));
        }
        _ => serde_json::json!(text).to_string(),
    };
    Err(format!("this is not JSON; write {}{other_shells}", shell.quote(&json)))
}

pub(crate) fn parse_tag(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("write KEY=VALUE".to_owned()),
    }
}

/// Joins the arguments of a filter. A shell turns `name:"a b"` into one argument without quotes, which gets them back.
pub(crate) fn filter_text(arguments: &[String]) -> String {
    let with_quotes = |argument: &String| {
        let (key, value) = key_and_value(argument)
            .filter(|(_, value)| !value.contains(['"', '\'', '‘', '“', '„']))?;
        let later = words(argument).split_off(1);
        (!later.is_empty() && later.iter().all(|word| key_and_value(word).is_none()))
            .then(|| format!("{key}:{}", quote(value)))
    };
    arguments
        .iter()
        .map(|it| with_quotes(it).unwrap_or_else(|| it.clone()))
        .collect::<Vec<_>>()
        .join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_can_be_relative_to_now() {
        let now = clock::now() / 1_000_000_000;
        assert!((now - 3601..=now - 3599).contains(&parse_time("1h").unwrap().seconds));
        assert!((now + 9..=now + 11).contains(&parse_future_time("10s").unwrap().seconds));
        for parse in [parse_time, parse_future_time] {
            assert_eq!(parse("1970-01-01T00:00:07Z").unwrap().seconds, 7);
            assert!(parse("soon").is_err() && parse("5").is_err());
        }
        assert!(parse_time("10000years").is_ok(), "a time before 1677 becomes the earliest time");
    }

    #[test]
    fn payloads_that_are_not_json_are_refused_with_the_right_quotation_marks() {
        for json in ["5", "\"Ann\"", "null", "{\"a\": [1, 2]}"] {
            assert_eq!(parse_json(json).as_deref(), Ok(json));
        }
        let hint = |text: &str| check_json(text, Syntax::PowerShell).unwrap_err();
        assert!(hint("it's").contains(r#"write '"it''s"';"#));
        assert!(hint("{name: Ann}").ends_with("use --input-file"));
        let hint = |text: &str| check_json(text, Syntax::Posix).unwrap_err();
        assert_eq!(hint("Tokyo"), "this is not JSON; write '\"Tokyo\"'");
        assert_eq!(hint("it's"), r#"this is not JSON; write '"it'\''s"'"#);
        assert_eq!(hint("['Tokyo']"), "this is not JSON; write '[\"Tokyo\"]'");
        assert!(hint("{name: Ann}").ends_with("such as '{\"name\": \"Ann\"}'"));
        assert!(hint("@order.json").ends_with("use --input-file order.json"));
        assert!(hint("False").contains("write false,") && hint("no").contains("write false,"));
        assert_eq!(hint(""), "this is not JSON; write '\"\"'");
    }

    #[test]
    fn a_value_with_spaces_gets_its_quotes_back() {
        let arguments = ["name:Order flow", "status:failed ended:-1h", "message:\"a b\"", "id:a*"]
            .map(String::from);
        assert_eq!(
            filter_text(&arguments),
            r#"name:"Order flow" status:failed ended:-1h message:"a b" id:a*"#
        );
    }
}
