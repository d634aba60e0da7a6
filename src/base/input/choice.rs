//! One word from a list, in any case, and the word that a misspelt one means.

/// Minimum similarity (0 to 1) for a suggestion.
const MIN_SIMILARITY: f64 = 0.7;
/// A comparison takes quadratic time, so it uses only this many characters.
const COMPARED_LENGTH: usize = 64;

/// Whether a user has typed `word`.
pub fn is(text: &str, word: &str) -> bool {
    super::bare(text).eq_ignore_ascii_case(word)
}

/// Returns the choice whose name a user has typed.
pub fn one_of<T: Copy>(
    text: &str,
    choices: &[T],
    name: impl Fn(T) -> &'static str,
) -> Result<T, String> {
    choices.iter().copied().find(|choice| is(text, name(*choice))).ok_or_else(|| {
        let names: Vec<_> = choices.iter().copied().map(&name).collect();
        let similar = most_similar(text, names.iter().copied());
        let suggestion = similar.map(|name| format!("; did you mean {name}?")).unwrap_or_default();
        format!("write one of {}{suggestion}", names.join(", "))
    })
}

pub fn switch(text: &str) -> Result<bool, &'static str> {
    match super::bare(text).to_ascii_lowercase().as_str() {
        "true" | "1" | "yes" | "on" => Ok(true),
        "false" | "0" | "no" | "off" => Ok(false),
        _ => Err("write yes or no"),
    }
}

/// Returns the name that a misspelt name probably means. `None` if no name is similar.
pub fn most_similar<'a>(
    misspelt: &str,
    names: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    let short =
        |name: &str| name.trim().chars().take(COMPARED_LENGTH).collect::<String>().to_lowercase();
    let misspelt = short(misspelt);
    let rate = |name| (strsim::normalized_damerau_levenshtein(&misspelt, &short(name)), name);
    let (similarity, name) = names.into_iter().map(rate).max_by(|(a, _), (b, _)| a.total_cmp(b))?;
    (similarity >= MIN_SIMILARITY).then_some(name)
}

/// Lets JSON contain the names of an enum in any case. The enum needs `ALL` and `name`.
#[macro_export]
macro_rules! deserialize_by_name {
    ($type:ty) => {
        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
                $crate::input::choice::one_of(&String::deserialize(json)?, &Self::ALL, Self::name)
                    .map_err(serde::de::Error::custom)
            }
        }
    };
}

pub use deserialize_by_name;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_and_outer_spaces_do_not_matter() {
        for (text, expected) in [
            ("failed", Ok("failed")),
            ("Failed", Ok("failed")),
            (" RUNNING ", Ok("running")),
            ("faild", Err("write one of running, failed; did you mean failed?")),
            ("done", Err("write one of running, failed")),
            ("", Err("write one of running, failed")),
        ] {
            assert_eq!(
                one_of(text, &["running", "failed"], |it| it),
                expected.map_err(str::to_owned)
            );
        }
        let switches = ["yes", "True", "ON", "1", "No", "FALSE", "off", "0"].map(switch);
        assert_eq!(switches, [true, true, true, true, false, false, false, false].map(Ok));
        assert!(switch("maybe").is_err());
    }
}
