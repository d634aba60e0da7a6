//! The options for which a file that omits them gets no fixed default: `overlap` and `undoes`.

use durahub_proto::own::Overlap;
use durahub_runtime::policy::handlers;

use super::entries::{Entries, Entry, EntryName};
use super::options::{self, UNDOES};
use super::schedule_options::OVERLAP;

/// Completes the entries of a `file` with the choices that the task hub has `stored`.
pub(super) fn complete(file: &mut Entries, stored: &Entries) -> Result<(), String> {
    let missing = Entry::default();
    for (at, entry) in file {
        let stored = stored.get(at).unwrap_or(&missing);
        if !entry.written_keys.contains(OVERLAP)
            && let Some(schedule) = &mut entry.schedule
        {
            let overlap = stored.schedule.as_ref().map(|it| it.overlap());
            schedule.set_overlap(overlap.unwrap_or(Overlap::FOR_NEW_SCHEDULES));
        }
        if !entry.written_keys.contains(UNDOES) {
            keep_marks(at, entry, stored)?;
        }
    }
    Ok(())
}

fn keep_marks(at: &EntryName, entry: &mut Entry, stored: &Entry) -> Result<(), String> {
    if options::has_new_handler(at, entry, stored) {
        return Err(format!(
            "{at}: undoes: is missing; write undoes = true if its handlers undo steps, such as a refund does, \
             undoes = \"on_cancel\" or \"on_failure\" if one of them does, or undoes = false"
        ));
    }
    for (_, mark) in options::marks(entry, at) {
        if stored.settings.contains_key(&mark) {
            entry.settings.insert(mark, handlers::YES.to_owned());
        }
    }
    Ok(())
}
