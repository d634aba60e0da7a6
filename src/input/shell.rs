//! Writes commands that users paste into a shell. An id or another text of a user must stay one argument.

use std::fmt::Write as _;

use super::controls::escape_controls;

/// Quotes an argument for a POSIX shell.
pub(crate) fn quote(argument: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:/@,".contains(c);
    if !argument.is_empty() && argument.chars().all(is_plain) {
        return argument.to_owned();
    }
    format!("'{}'", argument.replace('\'', r"'\''"))
}

/// Like [`quote`], but the result has no control characters. It then needs a shell that knows `$'…'`, such as Bash or Zsh.
fn quote_visibly(argument: &str) -> String {
    if escape_controls(argument) == argument {
        return quote(argument);
    }
    let mut quoted = "$'".to_owned();
    for byte in argument.bytes() {
        let _ = match byte {
            b' '..=b'~' if !b"'\\!".contains(&byte) => quoted.write_char(byte.into()),
            _ => write!(quoted, "\\x{byte:02x}"),
        };
    }
    quoted + "'"
}

/// Returns a command such as `durahub instance steps ID OPTIONS`.
pub(crate) fn instance_command(verb: &str, id: &str, options: &str) -> String {
    match id.starts_with('-') {
        // After `--`, an id cannot be mistaken for an option.
        true => format!("durahub instance {verb} {options} -- {}", quote_visibly(id)),
        false => format!("durahub instance {verb} {} {options}", quote_visibly(id)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_each_id_as_it_is() {
        for id in ["order-7", "a $(echo hi)", "O'Brien 17", "\u{1b}[31mRED\u{7}'\\ü!", "a\nb", ""]
        {
            let script = format!("printf %s {}", quote_visibly(id));
            assert_eq!(escape_controls(&script), script);
            let output = std::process::Command::new("bash").args(["-c", &script]).output().unwrap();
            assert_eq!(output.stdout, id.as_bytes());
        }
        assert_eq!(instance_command("steps", "-x", "--a b"), "durahub instance steps --a b -- -x");
    }
}
