//! Compares the contract with the tests: every required rule needs a test.
//!
//! Tests cite the numbers of the rules that they test, in a comment, in the message of an assertion or in a script.
//! This test collects the citations of all tests in the project and compares them with the rules marked **[M]** in
//! `proto/CONTRACT.md`. It fails if a rule has no test, or if a test cites an unknown rule.
//!
//! `cargo test --test server contract -- --nocapture` prints the tests of each rule.

mod shelves;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use shelves::{TestText, tests_of};

/// The sections whose rules need tests. Section 9 (BackendService) is not part of this server yet.
const SECTIONS: [u32; 9] = [1, 2, 3, 4, 5, 6, 7, 8, 10];

/// A rule: `R3.58`, or `R1.13a` with its letter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Rule {
    section: u32,
    number: u32,
    letter: Option<char>,
}

impl std::fmt::Display for Rule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let letter = self.letter.map(String::from).unwrap_or_default();
        write!(f, "R{}.{}{letter}", self.section, self.number)
    }
}

impl Rule {
    /// Reads a rule at the beginning of a text. Also returns the text after the rule.
    fn read(text: &str) -> Option<(Rule, &str)> {
        let number = |text: &str| {
            let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
            Some((text[..digits].parse::<u32>().ok()?, text[digits..].to_owned()))
        };
        let (section, rest) = number(text.strip_prefix('R')?)?;
        let (number, rest) = number(rest.strip_prefix('.')?)?;
        let letter = rest.chars().next().filter(|c| *c == 'a');
        let rest = &text[text.len() - rest.len() + usize::from(letter.is_some())..];
        Some((Rule { section, number, letter }, rest))
    }
}

/// All rules that a text cites: single rules, and ranges such as `R4.55 to R4.61`.
fn cited(text: &str) -> BTreeSet<Rule> {
    let mut rules = BTreeSet::new();
    let mut rest = text;
    let mut before = ' ';
    while let Some(c) = rest.chars().next() {
        let rule = if before.is_alphanumeric() { None } else { Rule::read(rest) };
        let Some((rule, after)) = rule else {
            before = c;
            rest = &rest[c.len_utf8()..];
            continue;
        };
        rules.insert(rule);
        // The end of a range may be on the next line, after the mark of a comment.
        let is_gap = |c: char| c.is_whitespace() || "/*!#".contains(c);
        let range = after.strip_prefix(" to").map(|end| end.trim_start_matches(is_gap));
        let range = range.and_then(Rule::read);
        if let Some((last, _)) = range.filter(|(last, _)| last.section == rule.section) {
            let between = rule.number..=last.number;
            rules.extend(between.map(|number| Rule { number, letter: None, ..rule }));
        }
        (before, rest) = ('0', after);
    }
    rules
}

/// The rules of the contract, and whether each rule is required.
fn contract() -> BTreeMap<Rule, bool> {
    let text =
        std::fs::read_to_string(harness::project("proto/CONTRACT.md")).expect("the contract");
    let rules = text.lines().filter_map(|line| {
        let (rule, rest) = Rule::read(line.strip_prefix("- ")?)?;
        Some((rule, rest.trim_start().starts_with("**[M]**")))
    });
    rules.collect()
}

/// The tests of each rule.
fn tests_by_rule(root: &Path) -> BTreeMap<Rule, Vec<String>> {
    let mut tests_by_rule: BTreeMap<Rule, Vec<String>> = BTreeMap::new();
    for TestText { test, text } in tests_of(root) {
        for rule in cited(&text) {
            tests_by_rule.entry(rule).or_default().push(test.clone());
        }
    }
    tests_by_rule
}

#[test]
fn every_required_rule_has_a_test() {
    let contract = contract();
    let tests_by_rule = tests_by_rule(&harness::project(""));
    let mut wrong = Vec::new();
    for (rule, tests) in &tests_by_rule {
        if !contract.contains_key(rule) {
            wrong.push(format!("{} cite {rule}, which is not in the contract", tests.join(", ")));
        }
    }
    for (rule, is_required) in &contract {
        match tests_by_rule.get(rule) {
            Some(tests) => println!("{rule}: {}", tests.join(", ")),
            None if *is_required && SECTIONS.contains(&rule.section) => {
                wrong.push(format!("{rule} has no test"));
            }
            None => {}
        }
    }
    assert!(wrong.is_empty(), "{} problems:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn citations_are_found_in_texts() {
    let rules = |text: &str| cited(text).iter().map(Rule::to_string).collect::<Vec<_>>().join(" ");
    assert_eq!(rules("(R1.8 to R1.10, R3.5)"), "R1.8 R1.9 R1.10 R3.5");
    assert_eq!(rules("R1.13a, and R2.7: x"), "R1.13a R2.7");
    assert_eq!(rules("(R1.8 to\n    /// R1.10)"), "R1.8 R1.9 R1.10");
    assert_eq!(rules("XR1.2 R2 R3.x R 4.5 WR1.9"), "");
    assert_eq!(rules("R1.2 to R2.5"), "R1.2 R2.5", "a range stays in its section");
}

#[test]
fn contract_and_tests_are_found() {
    let contract = contract();
    assert!(contract.values().filter(|is_required| **is_required).count() > 200);
    let tests_by_rule = tests_by_rule(&harness::project(""));
    let by = |rule: &str| tests_by_rule[&Rule::read(rule).expect("a rule").0].join(" ");
    // One example of each kind of test.
    assert!(
        by("R1.9").contains("tests/server/wire/mod.rs::bad_input_is_refused_by_name"),
        "{}",
        by("R1.9")
    );
    assert!(by("R3.53").contains("src/runtime/dispatch/tests/workers.rs::"), "{}", by("R3.53"));
    assert!(
        by("R4.22").contains("script a_turn_without_actions_waits_for_events"),
        "{}",
        by("R4.22")
    );
    assert!(by("R2.28").contains("python continue_as_new"), "{}", by("R2.28"));
    assert!(by("R2.28").contains("javascript continue_as_new"), "{}", by("R2.28"));
}
