//! The name of a rule, such as `charge` or `import-*`. Limits, handlers and the times of idle entities all use it.

/// A name in lower case, in which `*` stands for any text.
#[derive(Clone, Copy, Debug)]
pub struct NamePattern<'a>(pub &'a str);

impl NamePattern<'_> {
    /// Whether the pattern matches a name in lower case.
    pub fn matches(self, name: &str) -> bool {
        let Some((first, rest)) = self.0.split_once('*') else { return self.0 == name };
        let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
        let between = name.strip_prefix(first).and_then(|name| name.strip_suffix(last));
        let skip = |text, part| str::split_once(text, part).map(|(_, after)| after);
        between.and_then(|between| middle.split('*').try_fold(between, skip)).is_some()
    }

    /// Whether the pattern has no `*`.
    pub fn is_exact(self) -> bool {
        !self.0.contains('*')
    }

    /// An exact name ranks highest, and a longer pattern ranks above a shorter one.
    pub fn rank(self) -> (bool, usize) {
        (self.is_exact(), self.0.len())
    }

    /// Returns the most specific rule for a name in lower case. Of two rules with the same rank, the later one counts.
    pub fn choose<'a, T>(
        rules: impl IntoIterator<Item = (&'a String, T)>,
        name: &str,
    ) -> Option<(&'a String, T)> {
        let matching = rules.into_iter().filter(|(pattern, _)| NamePattern(pattern).matches(name));
        matching.max_by_key(|(pattern, _)| NamePattern(pattern).rank())
    }
}

#[cfg(test)]
mod tests {
    use super::NamePattern;

    #[test]
    fn a_star_stands_for_any_text() {
        for pattern in ["charge-card", "*", "charge-*", "*-card", "c*-*d", "charge-card*", "**a*a*"]
        {
            assert!(NamePattern(pattern).matches("charge-card"), "{pattern}");
        }
        for pattern in ["", "charge", "card*", "*charge", "charge-*-card", "*a*a*a*", "*d*c*"] {
            assert!(!NamePattern(pattern).matches("charge-card"), "{pattern}");
        }
    }
}
