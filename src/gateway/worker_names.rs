//! The header in which a worker states its names, for SDKs that have no work item filters.
//!
//! `durahub-names: orchestrations=order; activities=charge,refund` accepts these three names in every version, and no entity.
//! With `unknown=accept`, the worker also gets the names that no worker has stated (R10.17).

use durahub_base::input::choice;
use durahub_engine::read::excerpt;
use durahub_proto::wire::{
    ActivityFilter, EntityFilter, GetWorkItemsRequest, OrchestrationFilter, WorkItemFilters,
};
use percent_encoding::percent_decode_str;
use tonic::Status;
use tonic::metadata::MetadataMap;

const HEADER: &str = "durahub-names";
const KEYS: [&str; 4] = ["orchestrations", "activities", "entities", "unknown"];
const EXAMPLE: &str = "write names such as orchestrations=order; activities=charge,refund";

#[derive(Debug, Default, PartialEq)]
pub(super) struct WorkerNames {
    filters: WorkItemFilters,
    accepts_unknown: bool,
}

impl WorkerNames {
    pub(super) fn replace_names_of(self, request: &mut GetWorkItemsRequest) {
        (request.work_item_filters, request.known_names) = match self.accepts_unknown {
            true => (None, Some(self.filters)),
            false => (Some(self.filters), None),
        };
    }
}

/// Returns `None` without the header.
pub(super) fn names_in(headers: &MetadataMap) -> Result<Option<WorkerNames>, Status> {
    let values =
        headers.get_all(HEADER).iter().map(|it| String::from_utf8_lossy(it.as_encoded_bytes()));
    let values: Vec<_> = values.collect();
    let names = (!values.is_empty()).then(|| parse(&values.join(";"))).transpose();
    names.map_err(|remedy| Status::invalid_argument(format!("{HEADER}: {remedy}")))
}

fn parse(text: &str) -> Result<WorkerNames, String> {
    let mut accepts_unknown = false;
    let (mut filters, mut kind) = (WorkItemFilters::default(), None);
    // A proxy can join repeated headers with a comma, so both separators mean the same.
    for mut part in text.split([',', ';']) {
        if let Some((word, rest)) = part.split_once('=') {
            let unknown =
                |remedy| format!("{:?} is no kind of work; {remedy}", excerpt(word.trim()));
            kind = Some(choice::one_of(word, &KEYS, |it| it).map_err(unknown)?);
            part = rest;
        }
        if part.contains(['*', '=']) {
            return Err(format!("{:?} is not one whole name; {EXAMPLE}", excerpt(part)));
        }
        let name = percent_decode_str(part.trim().trim_matches(['"', '\'']))
            .decode_utf8_lossy()
            .into_owned();
        match kind.ok_or(EXAMPLE)? {
            _ if name.is_empty() => {}
            "orchestrations" => {
                filters.orchestrations.push(OrchestrationFilter { name, versions: Vec::new() })
            }
            "activities" => filters.activities.push(ActivityFilter { name, versions: Vec::new() }),
            "entities" => filters.entities.push(EntityFilter { name }),
            _ => {
                let wrong = |remedy| format!("unknown={:?} is not valid; {remedy}", excerpt(&name));
                accepts_unknown =
                    choice::one_of(&name, &["accept", "wait"], |it| it).map_err(wrong)? == "accept";
            }
        }
    }
    // Filters without any name would accept all work (R3.8).
    if filters == WorkItemFilters::default() {
        return Err(format!("has no name; {EXAMPLE}"));
    }
    Ok(WorkerNames { filters, accepts_unknown })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_forms_mean_the_same_as_the_clean_one() {
        let clean = parse("activities=pay,pr%C3%BCfen;entities=cart").unwrap();
        assert_eq!(
            (clean.filters.activities[1].name.as_str(), clean.filters.entities[0].name.as_str()),
            ("prüfen", "cart")
        );
        for text in [
            " Activities = pay , prüfen ; entities=cart;",
            "unknown = Wait; entities=cart, activities=pay, activities=prüfen",
            "orchestrations=; activities=\"pay,prüfen\"; entities='cart'",
        ] {
            assert_eq!(parse(text).as_ref(), Ok(&clean), "{text}");
        }
    }

    #[test]
    fn a_mistake_never_accepts_all_work() {
        for text in [
            "",
            "unknown=accept",
            "pay",
            "activities=",
            "activites=pay",
            "activities=*",
            "activities=a entities=b",
        ] {
            assert!(parse(text).unwrap_err().contains("activities"), "{text}");
        }
        assert!(parse("activities=pay; unknown=yes").unwrap_err().contains("accept"));
    }
}
