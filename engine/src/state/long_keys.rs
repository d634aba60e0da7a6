//! Shortens keys with long texts of users. A key that the store refuses would end each replica, again at each start.
//!
//! The store accepts one id of [`ID_BYTES`], and 64 bytes of other fields. A key with several ids, or with a tag, can be
//! longer. Above [`KEY_BYTES`], it contains hashes instead of these texts. All other keys are those of older versions.

use std::borrow::Cow;

use super::keys::KEY_BYTES;
use super::tables::{CHILDREN_BY_PARENT, LIMIT_COUNTERS, LOCK_REQUEST, LOCK_REQUESTS, REQUEST_IDS};
use super::{GenerationRef, InstanceKey, InstanceRecord, LockOwner};

/// Maximum size of the id of an instance. No older version could store a longer one.
pub(crate) const ID_BYTES: usize = 2048;

/// Returns the size and the limit as a part of an error, if an id does not fit into a key.
pub fn excess_id_bytes(id: &str) -> Option<String> {
    // A key needs two bytes for a NUL.
    let bytes = id.len() + id.matches('\0').count();
    (bytes > ID_BYTES).then(|| format!("{bytes} bytes in UTF-8, the limit is {ID_BYTES}"))
}

/// Returns the FNV-1a hash of a text, as 16 hexadecimal digits. Stored keys contain it, so it must not change.
pub(crate) fn hash_text(text: &str) -> String {
    let add = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    format!("{:016x}", text.bytes().fold(0xcbf2_9ce4_8422_2325, add))
}

/// Returns the fields of a child's key in [`CHILDREN_BY_PARENT`].
pub(crate) fn child_key<'a>(parent: &str, child: &'a InstanceKey) -> (u32, String, &'a str) {
    let fits = CHILDREN_BY_PARENT.key((child.hub, parent, &child.instance)).len() <= KEY_BYTES;
    let parent = if fits { parent.to_owned() } else { hash_text(parent) };
    (child.hub, parent, &child.instance)
}

/// Returns the fields of an orchestration's key in [`HELD_INSTANCES`](super::tables::HELD_INSTANCES), if it has one.
pub(crate) fn held_key<'a>(
    at: &'a InstanceKey,
    record: &InstanceRecord,
) -> Option<(u32, String, &'a str)> {
    let hold = record.hold().filter(|it| it.is_indexed)?;
    Some((at.hub, hash_text(&format!("{}\n{}", record.name(), hold.error_name())), &at.instance))
}

/// Returns the fields of a key in [`LOCK_REQUESTS`].
pub(crate) fn lock_request_key<'a>(
    entity: &'a InstanceKey,
    owner: &LockOwner,
) -> (&'a InstanceKey, u8, LockOwner) {
    let owner = match LOCK_REQUESTS.key((entity, LOCK_REQUEST, owner)).len() <= KEY_BYTES {
        true => owner.clone(),
        false => LockOwner {
            orchestration: with_hashed_id(&owner.orchestration),
            section: hash_text(&owner.section),
            request: owner.request,
        },
    };
    (entity, LOCK_REQUEST, owner)
}

pub(crate) fn with_hashed_id(orchestration: &GenerationRef) -> GenerationRef {
    GenerationRef { instance: hash_text(&orchestration.instance), ..*orchestration }
}

/// Returns the fields of a key in [`REQUEST_IDS`].
pub(crate) fn request_id_key<'a>(
    entity: &'a InstanceKey,
    period: u32,
    id: &str,
) -> (u32, u32, &'a str, String) {
    let key = |id| (entity.hub, period, entity.instance.as_str(), id);
    let whole = key(id.to_owned());
    if REQUEST_IDS.key(&whole).len() <= KEY_BYTES { whole } else { key(hash_text(id)) }
}

/// Returns the text that stands for the value of a tag in a key of [`LIMIT_COUNTERS`].
pub(super) fn counted_value(value: &str) -> Cow<'_, str> {
    let fits = LIMIT_COUNTERS.key((0u32, 0u64, value)).len() <= KEY_BYTES;
    if fits { value.into() } else { hash_text(value).into() }
}
