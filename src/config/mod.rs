//! The configuration of a node.
//!
//! All settings are declared in [`settings`]. A [`Config`] has values from these sources; a later source wins:
//!
//! 1. the TOML file of `--config` or `DURAHUB_CONFIG`; a missing file and unknown keys are errors;
//! 2. variables of the managed service's emulator (`DTS_*`) and of OpenTelemetry (`OTEL_*`);
//! 3. `DURAHUB_*` variables. Unknown variables are only reported ([`Config::unknown_variables`]), because Kubernetes
//!    sets some `DURAHUB_*` variables itself if a Service has the name `durahub`;
//! 4. flags.
//!
//! An empty variable counts as not set. Only the winning value of a setting is checked, and all problems are reported
//! together, as [`ConfigErrors`]. An invalid `OTEL_*` variable is an error only if a trace collector is configured,
//! because these variables are often set for all programs of a machine. Without a collector, [`Config::unused`] lists
//! the invalid variables.
//!
//! A running node reads the file again when it changes and at SIGHUP. The node applies changed settings that are
//! declared with `reload: true`. [`Config::restart_required`] lists the changed settings that need a restart.

mod allowed;
mod declare;
mod flags;
mod opentelemetry;
mod ports;
mod problems;
mod settings;
mod values;

use std::path::{Path, PathBuf};

use durahub_base::input::choice::most_similar;
use durahub_base::input::{age_key, file};
use toml::Value;

use declare::Setting;
pub use flags::{Flags, UnlistedFlags};
pub(crate) use ports::PEER_CHOICES;
pub use problems::{ConfigErrors, Problem};
pub use settings::{
    AuthConfig, AuthMode, Config, LimitsConfig, OnNondeterminism, RetentionConfig, TracingConfig,
};
pub use values::ByteSize;

/// Environment variable with the path of the configuration file.
const CONFIG_VARIABLE: &str = "DURAHUB_CONFIG";
/// During an upgrade, a node shares its file with nodes of the previous release, which need this setting.
const IGNORED_SETTING: &str = "storage.cold_rows";

impl Config {
    /// Reads the configuration from the file, the environment variables and the flags. `variable` returns the value of
    /// an environment variable.
    ///
    /// # Errors
    /// [`ConfigErrors`] with every problem.
    pub fn load(
        flags: &Flags,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Config, ConfigErrors> {
        let variable = |name: &str| variable(name).filter(|value| !value.trim().is_empty());
        let mut problems = Vec::new();
        let file = Config::file(flags, variable).map(|path| read_file(&path, &mut problems));

        let (mut config, mut of_opentelemetry) = (Config::default(), Vec::new());
        let (mut origin_of_attributes, mut origin_of_ignored) = (String::new(), None);
        for mut setting in config.settings() {
            let from_variable = |name: &str| {
                Some((
                    Value::from(opentelemetry::value(name, variable)?),
                    format!("variable {name}"),
                ))
            };
            let from_flag = flags
                .values
                .get(&setting.key)
                .map(|text| (Value::from(text.as_str()), format!("flag --{}", setting.flag())));
            let from_file = || {
                let (name, content) = file.as_ref()?;
                let value = setting.key.split('.').try_fold(content, |at, name| at.get(name))?;
                Some((value.clone(), format!("file {name}")))
            };
            let winner = from_flag
                .or_else(|| from_variable(&setting.variable()?))
                .or_else(|| from_variable(setting.also?))
                .or_else(from_file);
            let Some((value, origin)) = winner else { continue };
            let text = value.as_str().unwrap_or_default().trim();
            if setting.key == IGNORED_SETTING {
                origin_of_ignored = Some(origin.clone());
            }
            if setting.key == "tracing.resource_attributes" {
                origin_of_attributes.clone_from(&origin);
            }
            if (setting.set)(&value).is_none() {
                let is_foreign = origin.starts_with("variable OTEL_");
                let found = if is_foreign { &mut of_opentelemetry } else { &mut problems };
                let mut remedy = format!("allowed is {}", setting.allowed);
                // A time without a unit is a frequent mistake.
                let number = value.to_string().trim_matches('"').to_owned();
                let with_unit = format!("{number}s").into();
                if number.parse::<u64>().is_ok() && (setting.set)(&with_unit).is_some() {
                    remedy += &format!("; write \"{number}s\" for {number} seconds");
                }
                remedy.extend(
                    problems::cause(setting.placeholder, text).map(|cause| format!("; {cause}")),
                );
                found.push(Problem { key: setting.key, value: shown(&value), origin, remedy });
            }
        }
        match config.tracing.endpoint {
            None => {
                let unused = of_opentelemetry.iter();
                let unused =
                    unused.map(|it| format!("{it}; it has no effect without tracing.endpoint"));
                config.unused = unused.collect();
            }
            Some(_) => problems.extend(of_opentelemetry),
        }
        opentelemetry::decode_attributes(
            &origin_of_attributes,
            &mut config.tracing.resource_attributes.values_mut(),
        );
        config.unused.extend(opentelemetry::ignored(variable, config.tracing.endpoint.is_some()));
        config.warnings.extend(origin_of_ignored.map(|origin| {
            format!(
                "{IGNORED_SETTING} ({origin}) has no effect, because each node moves its rows to cold files; \
                 remove it when all nodes are upgraded"
            )
        }));
        let changed = config.changed_settings().into_iter().map(|(key, _)| key);
        let of_auth = changed.filter(|key| key.starts_with("auth."));
        let of_auth = of_auth.filter(|key| key != "auth.mode" && key != "auth.open_metrics");
        let of_auth = of_auth.collect::<Vec<_>>().join(", ");
        match (config.auth.modes().is_empty() && !of_auth.is_empty(), config.auth.mode.is_some()) {
            (false, _) => {}
            (true, true) => config.warnings.push(format!(
                "auth.mode is none, so all callers may do everything, and these settings have no effect: {of_auth}"
            )),
            (true, false) => problems.push(Problem {
                key: "auth.mode".to_owned(),
                value: "\"\"".to_owned(),
                origin: format!("not set, together with {of_auth}"),
                remedy: "all callers could do everything; set it to token, jwt or certificate, or to none for an open server".to_owned(),
            }),
        }
        for (key, remedy) in problems::conflicts(&config) {
            if problems.iter().all(|problem| problem.key != key) {
                let mut config = config.clone();
                let setting = config.settings().into_iter().find(|setting| setting.key == key);
                problems.push(Problem {
                    key: key.to_owned(),
                    value: setting.map_or_else(String::new, |setting| setting.value.to_string()),
                    origin: "together with other settings".to_owned(),
                    remedy: remedy.to_owned(),
                });
            }
        }
        if problems.is_empty() { Ok(config) } else { Err(ConfigErrors { problems }) }
    }

    /// Returns all settings with their values, in the order of the configuration reference.
    fn settings(&mut self) -> Vec<Setting<'_>> {
        self.settings_of("")
    }

    /// Returns the path of the configuration file. `None` if no flag and no variable names a file.
    pub fn file(flags: &Flags, variable: impl Fn(&str) -> Option<String>) -> Option<PathBuf> {
        let variable = || variable(CONFIG_VARIABLE).filter(|value| !value.trim().is_empty());
        flags.config.clone().or_else(|| variable().map(PathBuf::from))
    }

    /// Returns a warning for each unknown `DURAHUB_*` variable in `variables`. `of_commands` lists the variables that
    /// CLI commands read, which count as known. The warnings omit the values, which may be secrets.
    pub fn unknown_variables(
        variables: impl IntoIterator<Item = (String, String)>,
        of_commands: Vec<String>,
    ) -> Vec<String> {
        // Ignore the variables that Kubernetes sets for a Service named `durahub`, such as DURAHUB_PORT=tcp://…,
        // DURAHUB_SERVICE_PORT_GRPC and DURAHUB_PORT_8080_TCP_ADDR.
        let is_of_kubernetes = |name: &str, value: &str| {
            let is_url = name.ends_with("_PORT") && value.contains("://");
            is_url || ["_SERVICE_", "_TCP", "_UDP"].iter().any(|part| name.contains(part))
        };
        let mut known = of_commands;
        known.extend(Config::default().settings().iter().filter_map(Setting::variable));
        known.push(CONFIG_VARIABLE.to_owned());
        // The test kits for Java and Go read this one.
        known.push("DURAHUB_PROGRAM".to_owned());
        let unknown = variables.into_iter().filter(|(name, value)| {
            name.starts_with("DURAHUB_") && !known.contains(name) && !is_of_kubernetes(name, value)
        });
        let describe = |(name, _): (String, String)| {
            let similar = most_similar(&name, known.iter().map(String::as_str));
            let remedy = similar.map(|similar| format!("; did you mean {similar}?"));
            format!("unknown variable {name}{}", remedy.unwrap_or_default())
        };
        unknown.map(describe).collect()
    }

    /// Compares this configuration with a newer one. Returns the keys of the changed settings that need a restart.
    #[must_use]
    pub fn restart_required(&self, newer: &Config) -> Vec<String> {
        let (mut old, mut new) = (self.clone(), newer.clone());
        let pairs = old.settings().into_iter().zip(new.settings());
        let changed = pairs.filter(|(old, new)| !old.reload && old.value != new.value);
        changed.map(|(setting, _)| setting.key).filter(|key| key != IGNORED_SETTING).collect()
    }

    /// Returns the settings that differ from their defaults, as a TOML file without comments.
    #[must_use]
    pub fn changes_to_toml(&self) -> String {
        self.changed_settings().iter().map(|(key, value)| format!("{key} = {value}\n")).collect()
    }

    fn changed_settings(&self) -> Vec<(String, Value)> {
        let (mut own, mut defaults) = (self.clone(), Config::default());
        let pairs = own.settings().into_iter().zip(defaults.settings());
        let changed = pairs.filter(|(own, default)| own.value != default.value);
        changed.map(|(own, _)| (own.key, own.value)).collect()
    }

    /// Returns the configuration as a TOML file with comments. [`load`](Self::load) accepts this file.
    #[must_use]
    pub fn to_toml(&self) -> String {
        let mut text = String::from(
            "# Durahub configuration. Every key is also a flag, and most are variables. This file contains lists as [\"a\", \"b\"];\n\
             # flags and variables separate the items with commas.\n",
        );
        let mut table = String::new();
        for setting in self.clone().settings().into_iter().filter(|it| it.key != IGNORED_SETTING) {
            if setting.table() != table {
                table = setting.table().to_owned();
                text += &format!("\n[{table}]\n");
            }
            text += &format!("\n# {}\n# Allowed: {}.\n", setting.help(), setting.allowed);
            let variable = setting.variable().unwrap_or_else(|| "no variable".to_owned());
            text += &format!("# --{}, {variable}\n", setting.flag());
            text += &format!("{} = {}\n", setting.name(), setting.value);
        }
        text
    }
}

/// Reads a configuration file and reports its unknown keys. If the file cannot be read, the function reports this and
/// returns no settings.
fn read_file(path: &Path, problems: &mut Vec<Problem>) -> (String, Value) {
    let name = path.display().to_string();
    let mut report = |key: String, value: &Value, remedy: String| {
        problems.push(Problem { key, value: shown(value), origin: format!("file {name}"), remedy });
    };
    let content = file::read_toml(path).map_err(|problem| {
        if problem.starts_with("line ") { problem } else { format!("the file {problem}") }
    });
    let content = content.unwrap_or_else(|remedy| {
        report("config".to_owned(), &name.as_str().into(), remedy);
        toml::Table::new()
    });
    let mut config = Config::default();
    let keys: Vec<_> = config.settings().into_iter().map(|setting| setting.key).collect();
    report_unknown("", &content, &keys, &mut report);
    (name, Value::Table(content))
}

/// Reports the keys of a TOML table that are neither settings nor tables of settings. Reported keys begin with
/// `prefix`.
fn report_unknown(
    prefix: &str,
    table: &toml::Table,
    keys: &[String],
    report: &mut impl FnMut(String, &Value, String),
) {
    let known = keys.iter().filter_map(|key| key.strip_prefix(prefix)?.split('.').next());
    let mut known: Vec<_> = known.collect();
    known.dedup();
    for (name, value) in table {
        let key = format!("{prefix}{name}");
        let is_table = !keys.contains(&key) && known.contains(&name.as_str());
        match value {
            Value::Table(table) if is_table => {
                report_unknown(&format!("{key}."), table, keys, report);
            }
            _ if keys.contains(&key) => {}
            _ => report(key, value, problems::unknown_key(name, &known, keys)),
        }
    }
}

/// Formats a configuration value for an error message. The content of tables is omitted.
fn shown(value: &Value) -> String {
    match value {
        _ if age_key::contains_secret(&value.to_string()) => "(a secret key)".to_owned(),
        Value::Table(_) => "{ … }".to_owned(),
        Value::Array(items) if items.iter().any(Value::is_table) => "[ … ]".to_owned(),
        _ => value.to_string(),
    }
}

#[cfg(test)]
mod tests;
