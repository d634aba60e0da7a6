//! Sends requests of the REST API through the gRPC port. Their bodies and answers have the types of `api::model`.

use std::time::Duration;

use durahub_api::model::Items;
use durahub_base::input::duration;
use durahub_proto::ErrorReason;
use durahub_proto::own::rest_service_client::RestServiceClient;
use durahub_proto::own::{RestRequest, RestResponse};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::Code;

use super::connect::{Connection, Rpc, durable_task_client};
use super::failure::{Failure, Reason};
use super::{json, output};

/// Maximum number of items on a page.
pub(crate) const PAGE_MAX: usize = 1000;

/// Creates the requests below one path, usually that of a task hub.
#[derive(Clone)]
pub(crate) struct Rest {
    connection: Connection,
    base: Vec<String>,
}

impl Rest {
    pub(crate) fn new(connection: Connection, base: &[&str]) -> Rest {
        Rest { connection, base: base.iter().map(ToString::to_string).collect() }
    }

    /// A client of the SDKs' protocol on the same connection.
    pub(crate) fn rpc(&self) -> Rpc {
        durable_task_client(self.connection.clone())
    }

    pub(crate) fn get(&self, path: &[&str]) -> RestCall {
        self.call("GET", path)
    }

    pub(crate) fn post(&self, path: &[&str]) -> RestCall {
        self.call("POST", path)
    }

    /// `path` has the segments after the base, such as `["orchestrations", id]`.
    pub(crate) fn call(&self, method: &str, path: &[&str]) -> RestCall {
        let segments = self.base.iter().map(String::as_str).chain(path.iter().copied());
        let has_empty_segment = segments.clone().any(str::is_empty);
        let path: String = segments.map(|it| format!("/{}", encode(it))).collect();
        let request = RestRequest {
            method: method.to_owned(),
            path: format!("/api/v1{path}"),
            ..Default::default()
        };
        RestCall { connection: self.connection.clone(), request, has_empty_segment }
    }
}

fn encode(text: &str) -> String {
    // The router does not decode the fixed parts of a path, such as `server-schedules`.
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-');
    utf8_percent_encode(text, ENCODED).to_string()
}

/// A request that has not been sent yet.
#[derive(Clone)]
pub(crate) struct RestCall {
    connection: Connection,
    request: RestRequest,
    has_empty_segment: bool,
}

impl RestCall {
    /// Adds a parameter to the query, unless its value is empty.
    pub(crate) fn with(mut self, name: &str, value: impl ToString) -> RestCall {
        let (path, value) = (&mut self.request.path, value.to_string());
        if !value.is_empty() {
            let separator = if path.contains('?') { '&' } else { '?' };
            *path += &format!("{separator}{name}={}", encode(&value));
        }
        self
    }

    pub(crate) fn body(mut self, body: impl Serialize) -> RestCall {
        self.request.body = serde_json::json!(body).to_string();
        self
    }

    pub(crate) fn key(mut self, key: Option<String>) -> RestCall {
        self.request.idempotency_key = key;
        self
    }

    /// Lets the server wait for a result. It may answer earlier, with the status 202.
    pub(crate) fn wait(mut self, time: Duration) -> RestCall {
        self.request.wait_milliseconds = Some(duration::milliseconds(time));
        self
    }

    /// Returns the response, and prints nothing.
    pub(crate) async fn send(self) -> Result<RestResponse, Failure> {
        // Such a path could belong to another operation.
        if self.has_empty_segment {
            let text = "an id or a name is empty; check the arguments, and the variables in them";
            return Err(ErrorReason::InvalidRequest.error(text).into());
        }
        let mut client =
            RestServiceClient::new(self.connection).max_decoding_message_size(usize::MAX);
        match client.call(self.request).await {
            // The peer port has the same code, but a message that says what to do.
            Err(status)
                if status.code() == Code::Unimplemented && status.message() == "no such call" =>
            {
                let text = concat!(
                    "the server has another version than this command (",
                    env!("CARGO_PKG_VERSION"),
                    "); use the durahub binary of the server's version, which `durahub cluster status` shows"
                );
                Err(Failure::new(Reason::Other, text).because(ErrorReason::NotSupported))
            }
            answer => Ok(answer?.into_inner()),
        }
    }

    /// Returns the response, and prints its warnings.
    pub(crate) async fn run(self) -> Result<RestResponse, Failure> {
        let response = self.send().await?;
        response.warnings.iter().for_each(|warning| output::note(warning));
        Ok(response)
    }

    /// Returns the body of the response, and prints its warnings.
    pub(crate) async fn read<T: DeserializeOwned>(self) -> Result<T, Failure> {
        json::decode(&self.run().await?.body)
    }

    /// Returns the items of all pages.
    pub(crate) async fn read_all<T: DeserializeOwned>(self) -> Result<Vec<T>, Failure> {
        let (mut items, mut next) = (Vec::new(), Some(String::new()));
        while let Some(token) = next {
            let page: Items<T> =
                self.clone().with("limit", PAGE_MAX).with("page", token).read().await?;
            items.extend(page.items);
            next = page.next;
        }
        Ok(items)
    }
}
