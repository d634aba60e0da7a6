//! Reads with an `ETag`. With `If-None-Match` and `Prefer: wait`, such a read answers at the next change, or with 304. A request
//! with an outdated tag in `If-Match` is not executed.

use std::time::Duration;

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use durahub_api::model::{ChangeTag, EntityDetails, HubView, Instance, Watched};
use durahub_proto::ErrorReason;
use serde::Serialize;

use super::Problem;
use super::request::ApiRequest;

/// The header `If-None-Match` or `If-Match`.
pub(super) struct KnownTags {
    tags: Vec<ChangeTag>,
    /// `*` matches everything that exists.
    has_wildcard: bool,
}

impl KnownTags {
    fn contains(&self, tag: ChangeTag) -> bool {
        self.tags.contains(&tag) || (self.has_wildcard && tag != ChangeTag::MISSING)
    }
}

impl ApiRequest {
    pub(super) fn known_tags(&self) -> Option<KnownTags> {
        self.headers.contains_key(header::IF_NONE_MATCH).then(|| self.tags_in("if-none-match"))
    }

    /// A tag counts also without its quotes, because a shell removes them.
    fn tags_in(&self, header: &'static str) -> KnownTags {
        let mut known = KnownTags { tags: Vec::new(), has_wildcard: false };
        for text in self.header_values(header).flat_map(|it| it.split(',')).map(str::trim) {
            let digits = text.trim_start_matches("W/").trim_matches('"');
            // A proxy that compresses the body can append `-gzip`.
            let digits = digits.get(..16).unwrap_or_default();
            known.tags.extend(u64::from_str_radix(digits, 16).map(ChangeTag));
            known.has_wildcard |= text == "*";
        }
        known
    }

    /// Compares `If-Match` with the orchestration or entity of the path. RFC 9110 lets no weak tag match, but all our tags are
    /// weak, and a client that sends the current one expects its change.
    pub(super) async fn check_if_match(&self, route: &str) -> Result<(), Problem> {
        let expected = self.tags_in("if-match");
        let refuse =
            |text| Err(ErrorReason::EtagMismatch.error(format!("If-Match: {text}")).into());
        let id = if route.contains("/orchestrations/{id}") {
            Instance::stored_id(self.path.get("id"))
        } else if route.contains("/entities/{id}") {
            EntityDetails::stored_id(self.path.get("id"))
        } else if expected.has_wildcard {
            return Ok(());
        } else {
            return refuse("only orchestrations and entities have an ETag; omit this header");
        };
        let tag = match id {
            Some(id) => self.hub().await?.change_tag(&id).await?,
            None => ChangeTag::MISSING,
        };
        match tag {
            tag if expected.contains(tag) => Ok(()),
            ChangeTag::MISSING => {
                refuse("the instance does not exist, so the request was not executed")
            }
            _ => refuse(
                "the instance has another ETag, so the request was not executed; read it again",
            ),
        }
    }

    /// Returns the orchestration or entity of the path, as soon as its tag is not among the known ones.
    pub(super) async fn read_if_changed<T: Watched + Serialize>(
        &self,
        hub: &HubView,
        known: Option<KnownTags>,
        time: Option<Duration>,
    ) -> Result<Response, Problem> {
        let stored_id = T::stored_id(self.path.get("id"));
        if let (Some(known), Some(id)) = (known, &stored_id) {
            let tag = Box::pin(hub.change_tag(id)).await?;
            let has_changed = match time {
                _ if !known.contains(tag) => true,
                Some(time) => {
                    self.caller
                        .while_allowed(&hub.name, Box::pin(hub.changes_within(id, tag, time)))
                        .await??
                }
                None => false,
            };
            if !has_changed {
                return Ok(with_tag(tag, StatusCode::NOT_MODIFIED));
            }
        }
        match Box::pin(T::read(hub, self.path.get("id"))).await {
            Ok(found) => Ok(with_tag(found.tag(), self.body_of(found))),
            // With this tag, the client can wait for the creation.
            Err(missing) if missing.code() == tonic::Code::NotFound && stored_id.is_some() => {
                Ok(with_tag(ChangeTag::MISSING, Problem(missing)))
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// The tag is weak, because it does not cover times and queues.
pub(super) fn with_tag(tag: ChangeTag, response: impl IntoResponse) -> Response {
    let headers =
        [(header::ETAG, format!("W/\"{:016x}\"", tag.0)), (header::VARY, "Prefer".to_owned())];
    (headers, response).into_response()
}
