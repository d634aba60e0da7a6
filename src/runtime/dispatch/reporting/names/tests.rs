//! Tests of the limits and the sums of the figures by name.

use durahub_engine::InstanceKey;
use prost::Message as _;

use super::*;
use crate::dispatch::reporting::time_series::MINUTE;

fn record(tables: &mut NameTables, hub: HubId, name: &str, error: Option<&str>, now: i64) {
    let runs = EndedRuns {
        at: InstanceKey::new(hub, "a"),
        kind: RunKind::Activity,
        name: name.to_owned(),
        count: 1,
        nanos: error.is_none().then_some(1_000_000),
        errors: Vec::from_iter(error.map(|it| ("Error".to_owned(), it.to_owned()))),
    };
    tables.record(&runs, now, &format!("hub{hub}").into());
}

fn totals<'a>(names: impl IntoIterator<Item = &'a NameFigures>) -> (u64, u64) {
    let samples = names.into_iter().flat_map(|it| &it.samples);
    samples.fold((0, 0), |(runs, failed), it| (runs + it.runs, failed + it.failed))
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn a_flood_of_names_is_bounded_and_hides_no_frequent_name() {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let mut tables = NameTables::default();
    metrics::with_local_recorder(&recorder, || {
        for number in 0..100_000 {
            record(&mut tables, 1, &format!("send-{number}"), None, number);
            if number >= 50_000 && number % 100 == 0 {
                record(&mut tables, 1, "charge", Some("declined"), number);
            }
        }
    });
    let report = tables.report(1, &NamesOf::default());
    assert_eq!((report.len(), totals(&report)), (201, (100_500, 500)));
    assert_eq!(totals(report.iter().filter(|it| it.name == "charge")), (500, 500));
    assert!(report.iter().map(NameFigures::encoded_len).sum::<usize>() < 20_000);
    let page = recorder.handle().render();
    assert_eq!(page.matches("durahub_runs_total{").count(), 201);
    assert!(
        page.contains(r#"durahub_runs_total{hub="hub1",kind="activity",name="(other)"} 100300"#)
    );
}

#[test]
fn random_runs_add_up_to_those_of_the_last_hour() {
    let (mut random, mut tables) = (fastrand::Rng::with_seed(1), NameTables::default());
    let (mut now, mut all, mut most_names) = (100 * MINUTE, Vec::new(), 0);
    for _ in 0..30 {
        for _ in 0..500 {
            now += random.i64(0..MINUTE / 50);
            let (hub, error) = (random.u32(..8), random.bool().then_some("down"));
            record(&mut tables, hub, &random.u32(..300).to_string(), error, now);
            all.push((hub, now, error.is_some()));
        }
        tables.expire(now);
        all.retain(|(_, time, _)| time / MINUTE + 60 > now / MINUTE);
        for hub in 0..8 {
            let own = || all.iter().filter(|it| it.0 == hub);
            let expected = (own().count() as u64, own().filter(|it| it.2).count() as u64);
            assert_eq!(totals(tables.figures_of(hub)), expected);
        }
        most_names = most_names.max((0..8).map(|hub| tables.names(hub).len()).sum());
    }
    assert_eq!(most_names, NAMES_OF_NODE_MAX);
    tables.expire(now + 60 * MINUTE);
    assert!(tables.tables.is_empty());
}

#[test]
fn errors_that_differ_only_in_ids_have_one_cause() {
    let mut tables = NameTables::default();
    let messages = [
        "no room for trip-17",
        "status code 503",
        "status code 401",
        "no room for ann@example.com",
    ];
    (1..).zip(messages).for_each(|(now, it)| record(&mut tables, 1, "Book", Some(it), now));
    let report = tables.report(1, &NamesOf { name: Some("book".to_owned()), ..Default::default() });
    let groups: Vec<_> =
        report[0].errors.iter().map(|it| (it.message.as_str(), it.count, it.first)).collect();
    assert_eq!(groups, [(messages[3], 2, 1), (messages[2], 1, 3), (messages[1], 1, 2)]);
}
