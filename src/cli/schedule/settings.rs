//! The flags for the settings of a schedule.

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use durahub_api::model::{Overlap, ScheduleSettings, Time};
use durahub_base::input::{choice, cron, duration};
use prost_types::Timestamp;

use crate::instance::Input;
use crate::values::{Boundary, parse_tag};

/// The settings that `--unset` can remove.
pub(super) const OPTIONAL: [&str; 8] =
    ["first", "last", "input", "version-name", "tag", "zone", "jitter", "catch-up"];

/// Settings of a schedule. An omitted flag changes nothing.
#[derive(Args, Debug)]
pub struct Settings {
    /// Planned times as minute, hour, day, month and weekday, or @hourly, @daily, @weekly, @monthly or @yearly. Can be
    /// repeated.
    ///
    /// The six fields of Azure Functions work if the second is 0. So do CRON_TZ= and @every.
    ///
    /// When clocks change, a fixed time such as "30 2 * * *" still runs once per day: at the end of a skipped hour, and in
    /// the first pass of a repeated hour. An expression with * or / in its minutes or hours follows the clock.
    #[arg(long, value_name = "EXPRESSION")]
    cron: Vec<String>,
    /// Planned times as an interval, such as 90s or 6h. The interval counts from --first, or else from the beginning of
    /// 1970 in UTC. Can be repeated.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse_seconds)]
    every: Vec<u32>,
    /// Time zone of --cron, such as Europe/Berlin, or its name in Windows. Default: UTC.
    #[arg(long)]
    zone: Option<String>,
    /// Name of the orchestration to start.
    #[arg(long, value_name = "NAME")]
    start: Option<String>,
    #[command(flatten)]
    input: Input,
    /// Version of the orchestration.
    #[arg(long, value_name = "VERSION")]
    version_name: Option<String>,
    /// Tag of each run. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_tag)]
    tag: Vec<(String, String)>,
    /// The rule for a run whose previous run has not ended. wait (the default): the new run starts afterwards. skip: it does
    /// not start. allow: both run. terminate: the server terminates the previous run first.
    #[arg(long, value_parser = overlap_parser())]
    overlap: Option<Overlap>,
    /// After an outage, make up for the planned times that are at most this old. Default: 1h.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse_seconds)]
    catch_up: Option<u32>,
    /// Delay each run by a random time up to this one. Default: 0s.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse_seconds)]
    jitter: Option<u32>,
    /// Plan no time before this one: a time such as 2030-01-31T08:00:00Z, or a duration after now such as 1h.
    #[arg(long, value_name = "TIME", value_parser = Boundary::parse_future)]
    first: Option<Boundary>,
    /// Plan no time after this one.
    #[arg(long, value_name = "TIME", value_parser = Boundary::parse_future)]
    last: Option<Boundary>,
}

impl Settings {
    pub(super) fn apply(self, old: ScheduleSettings) -> anyhow::Result<ScheduleSettings> {
        let has_times = !self.cron.is_empty() || !self.every.is_empty();
        // Intervals count from the first time, and a fraction of a second would appear in each instance id.
        let in_seconds = |it: &Boundary| Time::from(Timestamp { nanos: 0, ..it.time });
        let settings = ScheduleSettings {
            cron: if has_times { self.cron } else { old.cron },
            every_seconds: if has_times { self.every } else { old.every_seconds },
            zone: self.zone.or(old.zone),
            jitter_seconds: self.jitter.or(old.jitter_seconds),
            first_at: self.first.as_ref().map(in_seconds).or(old.first_at),
            last_at: self.last.as_ref().map(in_seconds).or(old.last_at),
            overlap: self.overlap.or(old.overlap),
            catch_up_seconds: self.catch_up.or(old.catch_up_seconds),
            orchestration: self.start.unwrap_or(old.orchestration),
            version: self.version_name.or(old.version),
            input: self.input.payload()?.map(String::from).or(old.input),
            tags: if self.tag.is_empty() { old.tags } else { self.tag.into_iter().collect() },
        };
        if let Ok(normal) = cron::normalize(settings.clone().into()) {
            self.first.inspect(|it| it.warn("--first", false, normal.zone_name()));
            self.last.inspect(|it| it.warn("--last", true, normal.zone_name()));
        }
        Ok(settings)
    }
}

/// Removes the settings with these names, which come from [`OPTIONAL`].
pub(super) fn unset(mut settings: ScheduleSettings, names: &[String]) -> ScheduleSettings {
    for name in names {
        match name.to_lowercase().as_str() {
            "first" => settings.first_at = None,
            "last" => settings.last_at = None,
            "input" => settings.input = None,
            "version-name" => settings.version = None,
            "zone" => settings.zone = None,
            "jitter" => settings.jitter_seconds = None,
            "catch-up" => settings.catch_up_seconds = None,
            _ => settings.tags.clear(),
        }
    }
    settings
}

pub(super) fn overlap_parser() -> impl TypedValueParser<Value = Overlap> {
    PossibleValuesParser::new(Overlap::ALL.map(Overlap::name))
        .try_map(|name| choice::one_of(&name, &Overlap::ALL, Overlap::name))
}
