//! Types for the values of settings, with their conversion from and to text.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use durahub_base::admission::pressure::Watermark;
use durahub_base::input::{choice, duration, file, size};

/// Type of a single value in the configuration. Lists and optional values consist of such values.
pub(super) trait SettingType: Sized + 'static {
    /// Placeholder for the value in the help text.
    const PLACEHOLDER: &'static str;
    /// Description of the type, such as `a whole number`. The description of the allowed values begins with this text.
    const KIND: &'static str;
    /// Parses a value. The text has no blanks at its ends.
    fn parse(text: &str) -> Option<Self>;
    /// Converts the value to TOML. [`parse`](Self::parse) accepts the text of the result.
    fn print(&self) -> toml::Value;
}

macro_rules! values {
    ($($type:ty, $placeholder:literal, $kind:literal, $parse:expr, $print:expr;)*) => {$(
        impl SettingType for $type {
            const PLACEHOLDER: &'static str = $placeholder;
            const KIND: &'static str = $kind;

            fn parse(text: &str) -> Option<$type> {
                let parse: fn(&str) -> Option<$type> = $parse;
                parse(text)
            }

            fn print(&self) -> toml::Value {
                let print: fn(&$type) -> toml::Value = $print;
                print(self)
            }
        }
    )*};
}

values! {
    bool, "BOOL", "true or false", |text| choice::switch(text).ok(), |value| (*value).into();
    u32, "N", "a whole number", |text| text.parse().ok(), |value| (*value).into();
    u64, "N", "a whole number", |text| text.parse().ok(), |value| toml::Value::Integer(*value as i64);
    usize, "N", "a whole number", |text| text.parse().ok(), |value| toml::Value::Integer(*value as i64);
    f64, "SHARE", "a number", |text| text.parse().ok(), |value| (*value).into();
    ByteSize, "BYTES", "a size", ByteSize::parse, |value| value.to_string().into();
    Watermark, "SPACE", "auto, a size from 0 to 1024GiB, or a share from 1% to 90%; 0 is never",
        parse_watermark, print_watermark;
    Duration, "TIME", "a time", |text| duration::parse(text).ok(), |value| duration::format(*value).into();
    SocketAddr, "IP:PORT", "IP:PORT; 0.0.0.0 accepts connections from all machines",
        |text| text.to_ascii_lowercase().replacen("localhost:", "127.0.0.1:", 1).parse().ok(),
        |value| value.to_string().into();
    String, "TEXT", "a text", |text| Some(text.to_owned()), |value| value.clone().into();
    PathBuf, "FILE", "a path",
        |text| (!text.contains(char::is_control) && file::path_problem(text).is_none()).then(|| text.into()),
        |value| value.display().to_string().into();
}

/// A number of bytes, written as `5`, `64KiB`, `1.5GiB` or `2GB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ByteSize(pub usize);

pub(super) const fn kib(number: usize) -> ByteSize {
    ByteSize(number << 10)
}

pub(super) const fn mib(number: usize) -> ByteSize {
    ByteSize(number << 20)
}

pub(super) const fn gib(number: usize) -> ByteSize {
    ByteSize(number << 30)
}

const BINARY_UNITS: [(&str, usize); 3] = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

impl ByteSize {
    fn parse(text: &str) -> Option<ByteSize> {
        size::parse(text).ok().map(ByteSize)
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_exact = |bytes: usize| self.0 > 0 && self.0.is_multiple_of(bytes);
        match BINARY_UNITS.iter().find(|(_, bytes)| is_exact(*bytes)) {
            Some((unit, bytes)) => write!(f, "{}{unit}", self.0 / bytes),
            None => self.0.fmt(f),
        }
    }
}

/// Parses a watermark for the free space of a file system.
fn parse_watermark(text: &str) -> Option<Watermark> {
    if choice::is(text, "auto") {
        return Some(Watermark::Auto);
    }
    if let Some(percent) = text.strip_suffix('%') {
        let percent = percent.trim_end().parse().ok()?;
        return (1..=90).contains(&percent).then_some(Watermark::Percent(percent));
    }
    let ByteSize(bytes) = ByteSize::parse(text)?;
    (bytes <= 1 << 40).then_some(Watermark::Bytes(bytes as u64))
}

fn print_watermark(watermark: &Watermark) -> toml::Value {
    match watermark {
        Watermark::Auto => "auto".into(),
        Watermark::Bytes(bytes) => ByteSize(*bytes as usize).print(),
        Watermark::Percent(percent) => format!("{percent}%").into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_printed_in_their_largest_exact_unit() {
        assert_eq!(
            [0, 5, 1 << 10, 64 << 20, 1 << 30].map(|bytes| ByteSize(bytes).to_string()),
            ["0", "5", "1KiB", "64MiB", "1GiB"]
        );
    }

    #[test]
    fn watermark_is_a_size_or_a_share() {
        for (written, watermark, printed) in [
            ("auto", Watermark::Auto, "auto"),
            ("0", Watermark::Bytes(0), "0"),
            ("1024 MiB", Watermark::Bytes(1 << 30), "1GiB"),
            ("5 %", Watermark::Percent(5), "5%"),
        ] {
            assert_eq!(parse_watermark(written), Some(watermark), "{written}");
            assert_eq!(print_watermark(&watermark), toml::Value::from(printed));
        }
        for bad in ["", "%", "0%", "91%", "-1", "2000GiB", "none"] {
            assert_eq!(parse_watermark(bad), None, "{bad}");
        }
    }
}
