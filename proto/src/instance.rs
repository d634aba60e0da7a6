//! Converts orchestrations from the protocol of the SDKs to Durahub's own protocol.

use crate::{Text, own, wire};

impl From<wire::OrchestrationState> for own::Instance {
    fn from(state: wire::OrchestrationState) -> own::Instance {
        own::Instance {
            instance_id: state.instance_id,
            name: state.name,
            version: state.version.map(Text::into),
            status: state.orchestration_status,
            execution_id: state.execution_id.map(Text::into),
            parent_instance_id: state.parent_instance_id.map(Text::into),
            tags: state.tags,
            scheduled_start: state.scheduled_start_timestamp,
            created: state.created_timestamp,
            last_updated: state.last_updated_timestamp,
            ended: state.completed_timestamp,
            input: state.input.map(Text::into),
            output: state.output.map(Text::into),
            custom_status: state.custom_status.map(Text::into),
            failure: state.failure_details.map(own::Failure::from),
            ..Default::default()
        }
    }
}

impl From<wire::TaskFailureDetails> for own::Failure {
    fn from(details: wire::TaskFailureDetails) -> own::Failure {
        own::Failure {
            error_type: details.error_type,
            error_message: details.error_message,
            stack_trace: details.stack_trace.map(Text::into),
            inner_failure: details.inner_failure.map(|inner| Box::new((*inner).into())),
            is_non_retriable: details.is_non_retriable,
        }
    }
}
