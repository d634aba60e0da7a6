//! Writes commands that users paste into a shell. An id or another text of a user must stay one argument.

use std::fmt::Write as _;

use super::controls::escape_controls;

/// PowerShell treats typographic quotation marks like the plain one.
const SINGLE_QUOTES: &str = "'\u{2018}\u{2019}\u{201a}\u{201b}";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    Posix,
    /// Before version 7.3, PowerShell removes double quotes from the arguments of programs.
    PowerShell,
}

impl Syntax {
    /// The syntax of the usual shell on this machine.
    pub const LOCAL: Syntax = if cfg!(windows) { Syntax::PowerShell } else { Syntax::Posix };

    pub fn quote(self, argument: &str) -> String {
        let has_only = |signs: &str| {
            let is_plain = |c: char| c.is_ascii_alphanumeric() || signs.contains(c);
            !argument.is_empty() && argument.chars().all(is_plain)
        };
        match self {
            Syntax::Posix if has_only("-_.:/@,") => argument.to_owned(),
            Syntax::Posix => format!("'{}'", argument.replace('\'', r"'\''")),
            // PowerShell would split `-a.b` at the dot.
            Syntax::PowerShell if has_only(r"-_.:/\") && !argument.starts_with('-') => {
                argument.to_owned()
            }
            Syntax::PowerShell => {
                let copies =
                    |c| std::iter::repeat_n(c, if SINGLE_QUOTES.contains(c) { 2 } else { 1 });
                format!("'{}'", argument.chars().flat_map(copies).collect::<String>())
            }
        }
    }

    /// Quotes the path of a program at the beginning of a command.
    pub fn program(self, path: &str) -> String {
        let quoted = self.quote(path);
        // Without the call operator, PowerShell would take a quoted path for a text.
        if self == Syntax::PowerShell && quoted != path { format!("& {quoted}") } else { quoted }
    }

    /// Like [`Syntax::quote`], but the result has no control characters.
    fn quote_visibly(self, argument: &str) -> String {
        match self {
            _ if escape_controls(argument) == argument => self.quote(argument),
            Syntax::Posix => escape_for_bash(argument),
            Syntax::PowerShell => escape_for_powershell(argument),
        }
    }
}

/// Zsh knows `$'…'` too.
fn escape_for_bash(argument: &str) -> String {
    let mut quoted = "$'".to_owned();
    for byte in argument.bytes() {
        let _ = match byte {
            b' '..=b'~' if !b"'\\!".contains(&byte) => quoted.write_char(byte.into()),
            _ => write!(quoted, "\\x{byte:02x}"),
        };
    }
    quoted + "'"
}

fn escape_for_powershell(argument: &str) -> String {
    let mut quoted = "\"".to_owned();
    for character in argument.chars() {
        let _ = match character {
            ' '..='~' if !"\"$`".contains(character) => quoted.write_char(character),
            _ => write!(quoted, "`u{{{:x}}}", u32::from(character)),
        };
    }
    quoted + "\""
}

/// Quotes an argument for a command that is printed to a terminal of this machine.
pub fn quote(argument: &str) -> String {
    Syntax::LOCAL.quote_visibly(argument)
}

/// Returns a command such as `durahub instance steps ID OPTIONS`.
pub fn instance_command(verb: &str, id: &str, options: &str) -> String {
    match id.starts_with('-') {
        // After `--`, an id cannot be mistaken for an option.
        true => format!("durahub instance {verb} {options} -- {}", quote(id)),
        false => format!("durahub instance {verb} {} {options}", quote(id)),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::wait::output;

    const IDS: [&str; 15] = [
        "order-7",
        "a $(echo hi)",
        "O'Brien 17",
        "O\u{2019}Brien; x",
        "\u{1b}[31m$RED\u{7}'\"`\\ü😀!",
        "a\nb",
        "",
        "@cart@7",
        "a,b",
        "-a.b",
        "007",
        "1e3",
        r"C:\a b\",
        r#"{"a":"b c"}"#,
        "http://localhost:8080",
    ];

    fn check_ids(shell: &str, syntax: Syntax) {
        let mut script = "/usr/bin/printf '[%s]' --".to_owned();
        let mut expected = "[--]".to_owned();
        for id in IDS {
            script += &format!(" {0} --id={0}", syntax.quote_visibly(id));
            expected += &format!("[{id}][--id={id}]");
        }
        assert_eq!(escape_controls(&script), script);
        let printed = output(Command::new(shell).args(["-c", &script]));
        assert_eq!(String::from_utf8_lossy(&printed.stdout), expected, "{printed:?}");
    }

    #[test]
    #[cfg_attr(windows, ignore = "needs a Unix shell")]
    fn bash_reads_each_id_as_it_is() {
        check_ids("bash", Syntax::Posix);
        assert_eq!(instance_command("steps", "-x", "--a b"), "durahub instance steps --a b -- -x");
    }

    #[test]
    #[ignore = "run it with: .ci/run platforms"]
    fn powershell_reads_each_id_as_it_is() {
        check_ids("pwsh", Syntax::PowerShell);
    }

    #[test]
    fn powershell_calls_a_quoted_program() {
        assert_eq!(Syntax::PowerShell.program(r"target\durahub.exe"), r"target\durahub.exe");
        assert_eq!(Syntax::PowerShell.program(r"C:\A O'B\d.exe"), r"& 'C:\A O''B\d.exe'");
    }
}
