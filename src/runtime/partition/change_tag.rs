//! A hash of the progress of an orchestration, or of the state of an entity. The REST API uses it as `ETag`.
//!
//! A counter would repeat after a restore. The hash covers only what its reader may see, because a reader could otherwise test
//! guesses about a payload. Nodes compare their hashes, so the function must not change.

use durahub_engine::InstanceRecord;
use durahub_engine::time::nanos;
use durahub_proto::{Text, wire};
use ring::digest::{Context, SHA256};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeTag(pub u64);

impl ChangeTag {
    /// For an orchestration that does not exist, and an entity without a state.
    pub const MISSING: ChangeTag = ChangeTag(0);

    /// A client can choose the execution id, so the time of the creation counts too.
    pub fn of_progress(
        execution_id: &str,
        created: i64,
        status: wire::OrchestrationStatus,
        custom_status: Option<&str>,
    ) -> ChangeTag {
        let custom_status = custom_status.unwrap_or_default();
        ChangeTag::hash(&[
            execution_id.as_bytes(),
            &created.to_be_bytes(),
            &[status as u8],
            custom_status.as_bytes(),
        ])
    }

    /// If the state is hidden, the time of the last operation stands for it.
    pub fn of_state(state: Option<&str>, modified: i64) -> ChangeTag {
        let modified: &[u8] = &modified.to_be_bytes();
        ChangeTag::hash(&[state.map_or(modified, str::as_bytes)])
    }

    pub fn of_record(record: Option<InstanceRecord>, payloads: bool) -> ChangeTag {
        record.map_or(ChangeTag::MISSING, |it| {
            let custom_status = if payloads { it.custom_status().map(Text::as_str) } else { None };
            ChangeTag::of_progress(it.execution_id(), it.created(), it.status(), custom_status)
        })
    }

    pub fn of_entity(entity: Option<wire::EntityMetadata>) -> ChangeTag {
        entity.map_or(ChangeTag::MISSING, |it| {
            let modified = it.last_modified_time.as_ref().map_or(0, nanos);
            ChangeTag::of_state(it.serialized_state.as_ref().map(Text::as_str), modified)
        })
    }

    fn hash(parts: &[&[u8]]) -> ChangeTag {
        let mut hash = Context::new(&SHA256);
        for part in parts {
            hash.update(&(part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        ChangeTag(u64::from_be_bytes(
            *hash.finish().as_ref().first_chunk().expect("the hash has 32 bytes"),
        ))
    }
}
