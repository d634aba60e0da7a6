//! Entities that get one operation per batch: after a slow batch, and after a result that exceeds a limit.

use std::sync::Arc;

use durahub_base::collections::HashMap;

/// With more entities than this, the table begins again. A forgotten entity only gets a large batch once more.
const ENTITIES_LIMIT: usize = 10_000;

/// For each entity: how many quick batches must follow until its batches are large again.
#[derive(Default)]
pub(crate) struct SingleOperations(HashMap<Arc<str>, usize>);

impl SingleOperations {
    pub(crate) fn begin(&mut self, entity: &Arc<str>, batches: usize) {
        if self.0.len() >= ENTITIES_LIMIT {
            self.0.clear();
        }
        self.0.insert(entity.clone(), batches);
    }

    pub(super) fn contains(&self, entity: &str) -> bool {
        self.0.contains_key(entity)
    }

    pub(super) fn count_quick_batch(&mut self, entity: &str) {
        match self.0.get_mut(entity) {
            Some(left @ 2..) => *left -= 1,
            Some(_) => drop(self.0.remove(entity)),
            None => {}
        }
    }
}
