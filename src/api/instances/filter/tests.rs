//! Tests of the filter language.

use durahub_base::input::words::{exactly, quote};

use super::*;

fn parsed(text: &str) -> Result<ListFilter, String> {
    parse(text, 0, 10 * DAY).map_err(|status| status.message().to_owned())
}

#[test]
fn every_example_is_a_condition() {
    for (key, value, _) in KEYS {
        assert_ne!(parsed(&format!("{key}:{value}")).unwrap(), parsed("").unwrap(), "{key}");
    }
}

#[test]
fn a_quoted_value_can_contain_any_text() {
    for value in ["a b", "a,b", "a*", "\"", "\\", "\\\" x", "line\nbreak", "é:ü", ".."] {
        let list =
            parsed(&format!("id:{0} name:{1} tag:k={0}", quote(value), exactly(value))).unwrap();
        assert_eq!(
            (&*list.ids[0], &*list.name, &*list.tags["k"], &*list.prefix),
            (value, value, value, "")
        );
        assert_eq!(parsed(&format!("id:{}*", quote(value))).unwrap().prefix, value);
    }
}

#[test]
fn a_range_of_days_includes_its_last_day() {
    for (value, from, before) in [
        ("-1d", Some(9), None),
        ("..-2d", None, Some(8)),
        ("1970-01-02", Some(1), Some(2)),
        ("1970-01-02..1970-01-04", Some(1), Some(4)),
        ("1970-01-02T01:00:00+01:00..1970-01-04T00:00:00Z", Some(1), Some(3)),
    ] {
        let list = parsed(&format!("ended:{value}")).unwrap();
        assert_eq!(
            (list.from, list.before),
            (from.map(|it| it * DAY), before.map(|it| it * DAY)),
            "{value}"
        );
    }
    assert_eq!(
        with_fixed_times("name:a ended:-1d", 2 * DAY),
        "name:a ended:1970-01-02T00:00:00Z..1970-01-03T00:00:00Z"
    );
}

#[test]
fn a_word_without_a_clear_meaning_is_an_error() {
    for word in [
        "x",
        "nme:a",
        "name:",
        "name:\"\"",
        "id:,",
        "status:,",
        "status:done",
        "root:maybe",
        "handler:undo",
        "tag:a",
        "ended:soon",
        "name:\"a",
        "ended:-1h..-2h",
        "ended:1970-01-03..1970-01-02",
        "message:\"\"",
        "job:0",
        "status:x*",
    ] {
        assert!(parsed(word).unwrap_err().starts_with(&format!("q: the word {word} ")), "{word}");
    }
    assert!(parsed("name:a name:b").unwrap_err().contains("repeats"));
}

#[test]
fn ordinary_forms_mean_the_same_as_the_clean_one() {
    for (typed, clean) in [
        ("Status:Failed ROOT:true", "status:failed root:yes"),
        ("status:fail*,'Running'", "status:failed,running"),
        ("name:'Order flow' tag:k=“a b”", r#"name:"Order flow" tag:"k=a b""#),
        ("ended:today", "ended:1970-01-11"),
        ("ended:1h created:yesterday..now", "ended:-60m created:1970-01-10..-0s"),
        ("ended:1970-01-02 08:00", "ended:1970-01-02T08:00:00Z.."),
        ("idle:PT5M", "idle:5m"),
    ] {
        assert_eq!(parsed(typed).unwrap(), parsed(clean).unwrap(), "{typed}");
    }
    for word in ["ended:-5M..-1m", "idle:2M"] {
        assert!(parsed(word).unwrap_err().contains("write mo or m"), "{word}");
    }
}

#[test]
fn commas_and_stars_work_in_all_words_and_quotes_mean_exactly() {
    for (word, matching, other) in [
        ("name:Transfer", "transfer", "transfer2"),
        ("name:a,b", "B", "a,b"),
        ("name:\"Ab\",c", "Ab", "ab"),
        ("error:Tax*", "taxServiceError", "SyntaxError"),
        ("error:\"a*\"", "a*", "ab"),
        ("message:\"no VAT\"", "has No vat rate", "no tax, VAT"),
        ("id:*-23", "order-23", "order-234"),
        ("id:a,b*", "bc", "A"),
        ("tag:country=CH,US", "US", "us"),
        ("version:1.*", "1.5", "2.1"),
        ("parent:order-*", "order-1", "invoice"),
    ] {
        let [condition] = parsed(word).unwrap().texts.try_into().unwrap();
        let matches = |text| condition.patterns.iter().any(|pattern| pattern.matches(text));
        assert_eq!([matching, other].map(matches), [true, false], "{word}");
    }
    assert_eq!(parsed("id:order-*-eu").unwrap().prefix, "order-");
    assert_eq!(parsed("parent:a,b").unwrap().is_root, Some(false));
}

#[test]
fn times_of_a_user_in_another_zone_become_utc() {
    let user = TimeReader { now: 10 * DAY, zone: jiff::tz::TimeZone::get("Asia/Tokyo").unwrap() };
    assert_eq!(
        with_utc_times("ended:today created:1970-01-05 09:00 idle:1h", &user),
        "ended:1970-01-10T15:00:00Z..1970-01-11T15:00:00Z created:1970-01-05T00:00:00Z.. idle:1h"
    );
    let independent = "ended:-1h created:1970-01-05T00:00:00Z";
    assert_eq!(with_utc_times(independent, &user), independent);
    assert_eq!(
        with_fixed_times("ended:today", DAY),
        "ended:1970-01-02T00:00:00Z..1970-01-03T00:00:00Z"
    );
}
