//! The changes that the dashboard and the REST API share.
//!
//! A port checks the role for [`Operation::call`], writes the audit line, and calls [`Operation::execute`].

mod entities;
mod hubs;
mod operations;

use tonic::Status;

pub use self::entities::*;
pub use self::hubs::*;
pub use self::operations::*;
pub use super::actions::InstanceAction;
pub use super::instances::starts::{EventRequest, StartRequest};

use super::Api;
use super::model::{ClusterView, HubView};
use crate::Call;
use durahub_base::input::payload;

pub trait Operation: Send + 'static {
    type Output: Send;

    /// Returns the call whose role applies, and the subject of the audit line.
    fn call(&self) -> (Call, String);

    /// The subject of the audit line, if only the result can name it.
    fn final_subject(_output: &Self::Output) -> &str {
        ""
    }

    /// Returns a sentence for each value that is valid, but probably not meant.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }

    fn execute(
        self,
        actor: Actor<'_>,
    ) -> impl Future<Output = Result<Done<Self::Output>, Status>> + Send;
}

/// The user who makes a change, and what this user can reach.
pub struct Actor<'a> {
    pub api: &'a Api,
    pub name: &'a str,
    /// Empty for a change of the cluster.
    pub hub: &'a str,
    /// The error says why the user's connection may not change the cluster.
    pub cluster: &'a (dyn Fn() -> Result<&'a ClusterView, Status> + Sync),
}

impl Actor<'_> {
    /// Every role that may change instances may also read their payloads.
    pub(crate) async fn view(&self) -> Result<HubView, Status> {
        self.api.view(self.hub, true).await
    }
}

/// The result of an operation, and what its user should know.
pub struct Done<T> {
    pub output: T,
    /// A sentence that says why nothing has changed.
    pub no_effect: Option<String>,
    /// Sentences about effects that the user may not expect.
    pub warnings: Vec<String>,
}

impl<T> Done<T> {
    pub(crate) fn new(output: T) -> Done<T> {
        Done { output, no_effect: None, warnings: Vec::new() }
    }
}

impl Done<()> {
    fn with_warnings(warnings: Vec<String>) -> Done<()> {
        Done { warnings, ..Done::new(()) }
    }
}

pub(crate) fn input_warnings(input: &Option<String>) -> Vec<String> {
    Vec::from_iter(input.as_ref().and_then(|it| payload::warning("input", it)))
}
