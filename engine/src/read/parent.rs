//! Asks a parent about one of its children. The child can be in another partition.

use durahub_proto::wire::OrchestrationStatus;

use super::head;
use crate::state::InstanceKey;
use crate::state::message::ParentRef;
use crate::state::tables::CHILDREN;
use crate::view::View;

/// Asks for the parent of a child.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GetParent {
    /// The child.
    #[prost(message, required, tag = "1")]
    pub child: InstanceKey,
    /// The parent that the record of the child names.
    #[prost(message, required, tag = "2")]
    pub parent: ParentRef,
}

/// Response to [`GetParent`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ParentAnswer {
    /// Status of the parent. Unset if it does not exist, or if its current generation does not have the child.
    #[prost(enumeration = "OrchestrationStatus", optional, tag = "1")]
    pub status: Option<i32>,
    /// Whether the parent has received the result or the failure of the child.
    #[prost(bool, tag = "2")]
    pub has_result: bool,
}

impl ParentAnswer {
    /// Whether any parent can need a child that has ended with `status`.
    pub fn matters_for(status: OrchestrationStatus) -> bool {
        matches!(status, OrchestrationStatus::Completed | OrchestrationStatus::Failed)
    }

    /// Whether a rewind of the parent may need a child that has ended with `status`. Without the child, the rewind would start
    /// it from its beginning.
    pub fn may_need(self, status: OrchestrationStatus) -> bool {
        use OrchestrationStatus::{Completed, Failed};
        self.can_go_on() && (status == Failed || (status == Completed && !self.has_result))
    }

    /// Whether the parent may have got the failure of a child that has stopped, or will get it.
    ///
    /// A parent that has continued as new, has started again or was purged cannot tell. It may well have compensated for the child.
    pub fn may_get_failure(self) -> bool {
        self.has_result || self.status != Some(OrchestrationStatus::Completed.into())
    }

    /// Whether the parent is unfinished or has failed, and its current generation has the child.
    pub fn can_go_on(self) -> bool {
        use OrchestrationStatus::{Completed, Terminated};
        self.status.is_some() && !matches!(self.status(), Completed | Terminated)
    }
}

impl GetParent {
    pub(super) fn answer(&self, view: &dyn View) -> ParentAnswer {
        let (at, link) =
            (InstanceKey::new(self.child.hub, &self.parent.instance), self.parent.link);
        let Some(record) = head(view, &at) else { return ParentAnswer::default() };
        // A repair moves the record of a child to the new generation, but keeps its number.
        let is_known = link.generation == record.generation()
            || record.earlier().predecessors().iter().any(|it| it.generation == link.generation);
        let child = CHILDREN.get(view, (&at, record.generation(), link.number)).filter(|child| {
            child.instance == self.child.instance && (is_known || child.previous_link == Some(link))
        });
        child.map_or_else(ParentAnswer::default, |child| ParentAnswer {
            status: Some(record.status().into()),
            has_result: !child.is_open(),
        })
    }
}
