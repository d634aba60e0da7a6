//! The macro that declares settings, and the type `Setting` that describes one setting.

use toml::Value;

use super::allowed::Allowed;

/// One setting of a configuration.
pub(super) struct Setting<'c> {
    /// Key in a TOML file with its table, such as `limits.drain_timeout`.
    pub(super) key: String,
    /// Purpose of the setting: the doc comment of its field.
    pub(super) help: String,
    /// Whether a running node applies a new value from the configuration file. Otherwise, the change needs a restart.
    pub(super) reload: bool,
    /// False if a variable that was set for another purpose must not change the setting.
    pub(super) has_variable: bool,
    /// A second environment variable for this setting. The variable belongs to the managed service's emulator or to
    /// OpenTelemetry.
    pub(super) also: Option<&'static str>,
    /// Placeholder for the value in the help text.
    pub(super) placeholder: &'static str,
    /// Description of the allowed values. The text completes the sentence "allowed is …".
    pub(super) allowed: String,
    /// Current value of the setting, as TOML.
    pub(super) value: Value,
    /// Changes the value of the setting. Returns `None` if the new value is not allowed.
    pub(super) set: Box<dyn FnMut(&Value) -> Option<()> + 'c>,
}

impl<'c> Setting<'c> {
    pub(super) fn new<T>(key: String, help: &[&str], field: &'c mut T, allowed: Allowed<T>) -> Self
    where
        T: 'static,
    {
        let Allowed { placeholder, text, parse, print } = allowed;
        Setting {
            key,
            help: help.concat().trim().to_owned(),
            reload: false,
            has_variable: true,
            also: None,
            placeholder,
            allowed: text,
            value: print(field),
            set: Box::new(move |value| {
                *field = parse(value)?;
                Some(())
            }),
        }
    }

    /// The key of a setting without its table, such as `drain_timeout`.
    pub(super) fn name(&self) -> &str {
        self.key.rsplit_once('.').map_or(&self.key, |(_, name)| name)
    }

    /// The table of a setting, such as `limits`. Empty if the setting is in no table.
    pub(super) fn table(&self) -> &str {
        self.key.rsplit_once('.').map_or("", |(table, _)| table)
    }

    /// Name of the flag for a setting, without leading dashes. Flags for limits do not contain the table name `limits`.
    pub(super) fn flag(&self) -> String {
        self.key.strip_prefix("limits.").unwrap_or(&self.key).replace(['_', '.'], "-")
    }

    pub(super) fn variable(&self) -> Option<String> {
        let name = || format!("DURAHUB_{}", self.flag().replace('-', "_").to_ascii_uppercase());
        self.has_variable.then(name)
    }

    /// Returns the help text of a setting. If a change of the setting needs no restart, the text says so.
    pub(super) fn help(&self) -> String {
        let reload = if self.reload { " A change needs no restart." } else { "" };
        format!("{}{reload}", self.help)
    }
}

/// Declares structs with settings.
///
/// A field with a default value is a setting. The options at the end of its declaration set fields of [`Setting`].
/// `tables` lists nested structs with further settings. `others` lists fields that are not settings.
macro_rules! settings {
    ($(
        $(#[doc = $about:literal])+
        pub struct $Table:ident {$(
            $(#[doc = $help:literal])+
            $field:ident: $type:ty = $default:expr, $allowed:expr $(, $option:ident: $value:expr)*;
        )*}
        $(tables { $($inner:ident: $Inner:ty,)* })?
        $(others { $($(#[doc = $note:literal])+ $other:ident: $Other:ty,)* })?
    )+) => {$(
        $(#[doc = $about])+
        #[derive(Clone, Debug, PartialEq)]
        pub struct $Table {
            $($(#[doc = $help])+ pub $field: $type,)*
            $($(#[doc = concat!("The table `", stringify!($inner), "`.")] pub $inner: $Inner,)*)?
            $($($(#[doc = $note])+ pub $other: $Other,)*)?
        }

        impl Default for $Table {
            fn default() -> Self {
                $Table {
                    $($field: $default,)*
                    $($($inner: Default::default(),)*)?
                    $($($other: Default::default(),)*)?
                }
            }
        }

        impl $Table {
            /// Returns all settings in the order of their declaration. Each key begins with `table`.
            #[allow(unused_mut)]
            pub(super) fn settings_of(&mut self, table: &str) -> Vec<Setting<'_>> {
                let mut settings = vec![$({
                    let key = format!("{table}{}", stringify!($field));
                    let mut setting = Setting::new(key, &[$($help),+], &mut self.$field, $allowed);
                    $(setting.$option = $value;)*
                    setting
                }),*];
                $($(
                    let inner = format!("{table}{}.", stringify!($inner));
                    settings.extend(self.$inner.settings_of(&inner));
                )*)?
                settings
            }
        }
    )+};
}

pub(super) use settings;
