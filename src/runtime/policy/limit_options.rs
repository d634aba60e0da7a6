//! The options of a limit. The command line, the dashboard's form and the file of a task hub all follow this table.

use std::str::FromStr;
use std::time::Duration;

use durahub_base::input::{choice, duration};
use durahub_proto::own::{Limit, WorkKind};

use super::hub_settings::DEFAULT;

/// The value that removes an option.
pub const OFF: &str = "off";
/// The value that exempts a name from the timeout, the deadline or the retries of a pattern.
pub const NEVER: &str = "never";
const FOREVER: &str = "forever";

pub const COUNT: &str = "COUNT";
pub const RATE: &str = "RATE";
pub const TEXTS: &str = "TEXTS";
pub const SWITCH: &str = "yes|no";
const DURATION: &str = "DURATION";
const TIME_OR_OFF: &str = "write a duration such as 2m, or off";
const TIME_OR_NEVER: &str = "write a duration such as 2m, or off, or never";
const ALL_KINDS: &[WorkKind] = &[WorkKind::Orchestrator, WorkKind::Activity, WorkKind::Entity];

pub struct LimitOption {
    /// Also the name of the flag.
    pub name: &'static str,
    pub value_name: &'static str,
    pub purpose: &'static str,
    /// What `off` and other special values mean in a file.
    special_values: &'static str,
    /// The value that exempts a name from the rule of a pattern.
    pub exemption: Option<&'static str>,
    pub kinds: &'static [WorkKind],
    /// Whether the option can apply to each value of a tag.
    pub is_per_tag: bool,
    /// Returns a text that `set` reads.
    pub get: fn(&Limit) -> Option<String>,
    /// Reads a value as people type it. The server checks its range.
    pub set: fn(&mut Limit, &str) -> Result<(), &'static str>,
}

/// Says what [`Limit::lifted`] removes, and what it keeps.
pub fn lift_notes(limit: &Limit) -> Vec<String> {
    let (lifted, resumed) = (limit.clone().lifted(), limit.clone().with_pause(false));
    let options = LIMIT_OPTIONS.iter().filter(|it| (it.get)(&lifted).is_none());
    let removed: Vec<_> =
        options.filter_map(|it| Some(format!("{} {}", it.name, (it.get)(&resumed)?))).collect();
    let notes = [
        (!removed.is_empty()).then(|| format!("this removes {}", removed.join(", "))),
        lifted.once.map(|_| "the rule once stays; to end it, set once to no".to_owned()),
        limit.is_paused().then(|| "the pause stays; to end it, resume the work".to_owned()),
    ];
    notes.into_iter().flatten().collect()
}

impl LimitOption {
    pub fn help(&self) -> String {
        format!("{}. {}", self.purpose, self.special_values)
    }
}

pub const LIMIT_OPTIONS: &[LimitOption] = &[
    LimitOption {
        name: "concurrent",
        value_name: COUNT,
        purpose: "How many may run at the same time",
        special_values: "off: any number",
        exemption: None,
        kinds: ALL_KINDS,
        is_per_tag: true,
        get: |limit| limit.concurrent.map(|it| it.to_string()),
        set: |limit, text| count(text).map(|it| limit.concurrent = it),
    },
    LimitOption {
        name: "per-second",
        value_name: RATE,
        purpose: "How many may start per second, such as 10 or 0.5. The starts are spread evenly",
        special_values: "off: any number",
        exemption: None,
        kinds: ALL_KINDS,
        is_per_tag: true,
        get: |limit| limit.per_second.map(|it| it.to_string()),
        set: |limit, text| number(text).map(|it| limit.per_second = it),
    },
    LimitOption {
        name: "grace",
        value_name: DURATION,
        purpose: "How long an activity or entity batch still counts as running after its worker or its leader is lost. \
                  The server sends it again only after this time. Use more than its longest run time",
        special_values: "off: the default of 30s",
        exemption: None,
        kinds: ALL_KINDS,
        is_per_tag: true,
        get: |limit| limit.grace_milliseconds.map(time_text),
        set: |limit, text| time(text, TIME_OR_OFF).map(|it| limit.grace_milliseconds = it),
    },
    LimitOption {
        name: "lease",
        value_name: DURATION,
        purpose: "Send an activity again if it has no result after this time, for example because a proxy has lost the \
                  result. Also applies to running activities. Use more than the longest run time",
        special_values: "off: the lease of a pattern applies, or else the setting limits.activity_lease",
        exemption: None,
        kinds: &[WorkKind::Activity],
        is_per_tag: false,
        get: |limit| limit.lease_milliseconds.map(time_text),
        set: |limit, text| time(text, TIME_OR_OFF).map(|it| limit.lease_milliseconds = it),
    },
    LimitOption {
        name: "timeout",
        value_name: DURATION,
        purpose: "Fail an attempt of an activity with DurahubTimeout if it has run for this time. The server then retries it if \
                  the name has retries, and otherwise the orchestrator sees the failure. The attempt itself is not stopped. \
                  A timeout replaces a lease",
        special_values: "off: only the timeout of a pattern such as * applies. never: not even that one",
        exemption: Some(NEVER),
        kinds: &[WorkKind::Activity],
        is_per_tag: false,
        get: |limit| limit.timeout_milliseconds.map(time_or_never_text),
        set: |limit, text| {
            time_or_never(text, TIME_OR_NEVER).map(|it| limit.timeout_milliseconds = it)
        },
    },
    LimitOption {
        name: "retry-for",
        value_name: DURATION,
        purpose: "Retry a failed activity with backoff for this long after its first failure, or forever. The orchestrator sees a \
                  failure only after this time, or when one of its timers fires",
        special_values: "off: only the time of a pattern such as * applies. never: not even that one",
        exemption: Some(NEVER),
        kinds: &[WorkKind::Activity],
        is_per_tag: false,
        get: |limit| limit.retry_for_milliseconds.map(retry_time_text),
        set: |limit, text| retry_time(text).map(|it| limit.retry_for_milliseconds = it),
    },
    LimitOption {
        name: "retry-except",
        value_name: TEXTS,
        purpose: "Do not retry an error whose type or message contains one of these texts, such as CardDeclined,InvalidAddress. \
                  Upper and lower case count. The texts of a pattern apply too",
        special_values: "off: none",
        exemption: None,
        kinds: &[WorkKind::Activity],
        is_per_tag: false,
        get: |limit| list_text(&limit.retry_except),
        set: |limit, text| list(text).map(|it| limit.retry_except = it),
    },
    LimitOption {
        name: "deadline",
        value_name: DURATION,
        purpose: "Cancel an orchestration this long after its planned start. A new or shorter deadline applies only to new \
                  instances",
        special_values: "off: only the deadline of a pattern such as * applies. never: not even that one",
        exemption: Some(NEVER),
        kinds: &[WorkKind::Orchestrator],
        is_per_tag: false,
        get: |limit| limit.deadline_milliseconds.map(time_or_never_text),
        set: |limit, text| {
            time_or_never(text, TIME_OR_NEVER).map(|it| limit.deadline_milliseconds = it)
        },
    },
    LimitOption {
        name: "once",
        value_name: SWITCH,
        purpose: "Let an id run only once: no start replaces an instance that runs or has completed, until it is purged",
        special_values: "off: only the rule of a pattern such as * applies. no: not even that one",
        exemption: Some("no"),
        kinds: &[WorkKind::Orchestrator],
        is_per_tag: false,
        get: |limit| limit.once.map(|it| if it { "yes" } else { "no" }.to_owned()),
        set: |limit, text| switch(text).map(|it| limit.once = it),
    },
    LimitOption {
        name: "batch",
        value_name: COUNT,
        purpose: "How many operations of an entity a worker gets at once. Their answers return together, so use 1 for slow \
                  operations",
        special_values: "off: the number of a pattern applies, or else 100",
        exemption: None,
        kinds: &[WorkKind::Entity],
        is_per_tag: false,
        get: |limit| limit.batch.map(|it| it.to_string()),
        set: |limit, text| count(text).map(|it| limit.batch = it),
    },
];

fn number<T: FromStr>(text: &str) -> Result<Option<T>, &'static str> {
    let number = (!choice::is(text, OFF)).then(|| text.trim().parse());
    number.transpose().map_err(|_| "write a number or off")
}

fn switch(text: &str) -> Result<Option<bool>, &'static str> {
    let switch = (!choice::is(text, OFF)).then(|| choice::switch(text));
    switch.transpose().map_err(|_| "write yes, no or off")
}

fn count(text: &str) -> Result<Option<u32>, &'static str> {
    number(text).map_err(|_| "write a number or off; a count is a whole number from 0")
}

/// `forms` is the remedy for a wrong text.
fn time(text: &str, forms: &'static str) -> Result<Option<u64>, &'static str> {
    let time = (!choice::is(text, OFF)).then(|| duration::parse_or(text, forms)).transpose()?;
    Ok(time.map(duration::milliseconds))
}

fn time_or_never(text: &str, forms: &'static str) -> Result<Option<u64>, &'static str> {
    if choice::is(text, NEVER) {
        return Ok(Some(Limit::NEVER));
    }
    // `0s` must not mean never. One millisecond is out of range, so the server refuses it.
    Ok(time(text, forms)?.map(|time| time.max(1)))
}

fn retry_time(text: &str) -> Result<Option<i64>, &'static str> {
    if choice::is(text, FOREVER) {
        return Ok(Some(Limit::FOREVER));
    }
    let time = time_or_never(text, "write a duration such as 1d, or forever, never or off")?;
    Ok(time.map(|time| i64::try_from(time).unwrap_or(i64::MAX)))
}

pub fn retry_time_text(milliseconds: i64) -> String {
    u64::try_from(milliseconds).map_or_else(|_| FOREVER.to_owned(), time_or_never_text)
}

/// Reads texts with commas between them. A text that has a comma needs the form `["a, b"]`.
pub fn list(text: &str) -> Result<Vec<String>, &'static str> {
    if choice::is(text, OFF) {
        return Ok(Vec::new());
    }
    if text.trim_start().starts_with('[') {
        return serde_json::from_str(text).map_err(
            |_| r#"write texts with commas between them, or a list such as ["a, b", "c"]"#,
        );
    }
    let texts = text.split(',').map(str::trim).filter(|it| !it.is_empty());
    let texts: Vec<_> = texts.map(str::to_owned).collect();
    if texts.is_empty() { Err("write at least one text, or off") } else { Ok(texts) }
}

/// The reverse of [`list`]. `None` for an empty list.
pub fn list_text(texts: &[String]) -> Option<String> {
    let plain = texts.first().map(|_| texts.join(", "))?;
    let is_special = [DEFAULT, NEVER].iter().any(|word| choice::is(&plain, word));
    let is_exact = !is_special && list(&plain).is_ok_and(|read| read == texts);
    Some(if is_exact { plain } else { serde_json::json!(texts).to_string() })
}

fn time_text(milliseconds: u64) -> String {
    duration::format(Duration::from_millis(milliseconds))
}

/// Formats a timeout or a deadline.
pub fn time_or_never_text(milliseconds: u64) -> String {
    if milliseconds == Limit::NEVER { NEVER.to_owned() } else { time_text(milliseconds) }
}
