//! Command-line flags for all settings.
//!
//! The crate clap only collects the values as texts. [`Config::load`] checks the values and reads the variables, so
//! that the problems of all sources are reported together.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::{Arg, ArgMatches, Command};

use super::{CONFIG_VARIABLE, Config};

/// Settings from a command line. The default value contains no settings.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    /// Path of the configuration file (`--config`).
    pub config: Option<PathBuf>,
    /// Values of the settings as texts, by the key of the setting.
    pub(super) values: BTreeMap<String, String>,
}

impl clap::FromArgMatches for Flags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Flags, clap::Error> {
        let mut defaults = Config::default();
        let values = defaults.settings().into_iter().filter_map(|setting| {
            let value = matches.get_one::<String>(&setting.key)?.clone();
            Some((setting.key, value))
        });
        let values = values.collect();
        Ok(Flags { config: matches.get_one("config").cloned(), values })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Flags::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Flags {
    /// Adds the flags to a command. `is_listed` decides whether the help of the command lists them.
    fn add_to(command: Command, is_listed: bool) -> Command {
        let config = Arg::new("config")
            .long("config")
            .value_name("FILE")
            .value_parser(clap::value_parser!(PathBuf))
            .help(format!("TOML file with settings. [env: {CONFIG_VARIABLE}]"));
        Config::default().settings().into_iter().fold(command.arg(config), |command, setting| {
            let default = match setting.value.to_string().trim_matches(['"', '[', ']']) {
                "" => String::new(),
                value => format!("[default: {}] ", value.replace("\", \"", ",")),
            };
            let also = setting.also.map(|name| format!(", {name}")).unwrap_or_default();
            let variable = setting.variable().map(|name| format!("[env: {name}{also}]"));
            let heading = match setting.table() {
                "" => "Settings",
                "storage" => "Storage",
                "limits" => "Limits",
                "retention" => "Retention",
                "backup" => "Backups",
                "tracing" => "Tracing",
                _ => "Security",
            };
            let arg = Arg::new(setting.key.clone())
                .long(setting.flag())
                .value_name(setting.placeholder)
                .help_heading(heading)
                .hide(!is_listed)
                .help(format!("{}\n{default}{}", setting.help(), variable.unwrap_or_default()));
            command.arg(match setting.value {
                toml::Value::Boolean(_) => {
                    arg.num_args(0..=1).require_equals(true).default_missing_value("true")
                }
                _ => arg,
            })
        })
    }
}

impl clap::Args for Flags {
    fn augment_args(command: Command) -> Command {
        Flags::add_to(command, true)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

/// Like `Flags`, but hidden from the help, where the many settings would bury the command's own options.
/// `durahub serve --help` lists them.
#[derive(Clone, Debug, Default)]
pub struct UnlistedFlags(pub Flags);

impl clap::FromArgMatches for UnlistedFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<UnlistedFlags, clap::Error> {
        Flags::from_arg_matches(matches).map(UnlistedFlags)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.update_from_arg_matches(matches)
    }
}

impl clap::Args for UnlistedFlags {
    fn augment_args(command: Command) -> Command {
        Flags::add_to(command, false)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}
