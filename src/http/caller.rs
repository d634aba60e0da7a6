//! The caller of a request to the dashboard or the REST API: its identity, its permissions and its limits.
//!
//! Each route names a [`Call`], which has a rule in `auth/calls.rs`. So a role, a limit and an audit line mean the same at both ports.

use std::any::Any;
use std::sync::Arc;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderValue, header};
use bytes::Bytes;
use durahub_api::Call;
use durahub_api::changes::{Actor, Done, Operation};
use durahub_api::model::{Cluster, HubView, TaskHub};
use durahub_base::admission::throttle::RequestReservation;
use durahub_base::auth::call_authorization::{AuditLine, credentials};
use durahub_base::auth::{Identity, rule_named};
use durahub_base::tls::ConnectionInfo;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use super::{Backend, HttpState, cookies};

/// An authenticated caller, for the time of one request.
pub(crate) struct Caller {
    pub(crate) port: Arc<HttpState>,
    pub(crate) backend: Arc<Backend>,
    pub(crate) identity: Arc<Identity>,
    /// Whether the credentials come from the login cookie.
    pub(crate) has_cookie: bool,
    /// The header `Authorization`, or the same value from the cookie.
    authorization: Option<HeaderValue>,
    connection: ConnectionInfo,
    /// The reservations of the throttle. They are released at the end of the request.
    reservations: Mutex<Vec<Box<dyn Any + Send>>>,
    body_memory: Mutex<Vec<OwnedSemaphorePermit>>,
    /// Set if the request has come through the gRPC port, which has read its body.
    forwarded: Option<RequestReservation>,
    /// The headers of the gRPC call that has carried the request. They show whether it has passed a proxy.
    call_headers: MetadataMap,
}

impl Caller {
    /// Finds the identity by the header `Authorization`, the client certificate or the cookie, in this order.
    pub(crate) async fn identify(port: &Arc<HttpState>, request: &Parts) -> Result<Caller, Status> {
        let mut credentials = credentials(request);
        let needs_cookie = !request.headers.contains_key(header::AUTHORIZATION)
            && port.authorizer.identify(&credentials).is_err();
        let token = if needs_cookie { cookies::token(&request.headers) } else { None };
        let cookie = token.map(|token| format!("Bearer {token}"));
        credentials.authorization =
            cookie.as_ref().map(String::as_bytes).or(credentials.authorization);
        let identity = port.authorizer.identify_with_refresh(&credentials).await;
        let identity = identity.map_err(|error| Status::unauthenticated(error.to_string()))?;
        let backend =
            port.backend.get().ok_or_else(|| Status::unavailable("this node is still starting"))?;
        let connection = request
            .extensions
            .get()
            .cloned()
            .ok_or_else(|| Status::internal("the connection is unknown"))?;
        Ok(Caller {
            port: port.clone(),
            backend: backend.clone(),
            identity,
            has_cookie: cookie.is_some(),
            authorization: credentials
                .authorization
                .and_then(|it| HeaderValue::from_bytes(it).ok()),
            connection,
            reservations: Mutex::default(),
            body_memory: Mutex::default(),
            forwarded: request.extensions.get().cloned(),
            call_headers: request.extensions.get().cloned().unwrap_or_default(),
        })
    }

    /// Whether the request has come through the gRPC port.
    pub(crate) fn is_forwarded(&self) -> bool {
        self.forwarded.is_some()
    }

    /// Whether the caller may make a call. Pages use this function to hide actions.
    pub(crate) fn may(&self, call: Call, hub: &str) -> bool {
        rule_named(call.name()).is_some_and(|rule| self.identity.is_allowed(rule, hub))
    }

    /// Checks the role of the caller. The audit line of a change is written when the result is dropped.
    pub(crate) fn authorize(&self, call: Call, hub: &str) -> Result<AuditLine<'_>, Status> {
        self.port.authorizer.authorize_request(
            &self.identity,
            rule_named(call.name()),
            hub,
            self.connection.remote,
        )
    }

    /// Counts the request towards the limits of its connection and its task hub.
    pub(crate) fn count_call(&self, hub: &str) -> Result<(), Status> {
        let guards = self.port.throttle.begin_http_call(hub, &self.connection)?;
        self.reservations.lock().push(Box::new(guards));
        Ok(())
    }

    /// Checks the role for a read, and counts it.
    pub(crate) fn begin_read(&self, call: Call, hub: &str) -> Result<(), Status> {
        // The role viewer applies only at the HTTP port.
        self.authorize(if self.is_forwarded() { Call::GetInstance } else { call }, hub)?;
        self.count_call(hub)
    }

    /// Opens a task hub for a read.
    pub(crate) async fn open(&self, call: Call, hub: &str) -> Result<HubView, Status> {
        self.begin_read(call, hub)?;
        self.view(hub).await
    }

    /// Opens a task hub for a request that was already authorized and counted.
    pub(crate) async fn view(&self, hub: &str) -> Result<HubView, Status> {
        self.backend.api.view(hub, self.identity.may_read(hub)).await
    }

    /// Makes a change if the caller may make it. `hub` is empty for a change of the cluster.
    pub(crate) async fn apply<O: Operation>(
        &self,
        operation: O,
        hub: &str,
    ) -> Result<Done<O::Output>, Status> {
        let (call, subject) = operation.call();
        let mut audit_line = self.authorize(call, hub)?;
        audit_line.set_subject(&subject);
        let cluster = || self.check_operator_connection().map(|()| &self.backend.cluster);
        let actor =
            Actor { api: &self.backend.api, name: &self.identity.name, hub, cluster: &cluster };
        let result = match self.count_call(hub) {
            Ok(()) => operation.execute(actor).boxed().await,
            Err(status) => Err(status),
        };
        audit_line.set_subject(result.as_ref().map_or("", |done| O::final_subject(&done.output)));
        audit_line.set_code(result.as_ref().map_or_else(Status::code, |_| Code::Ok));
        result
    }

    /// Runs a wait in a task hub. It ends with an error if the caller loses its token, its key or its role meanwhile.
    pub(crate) async fn while_allowed<T>(
        &self,
        hub: &str,
        wait: BoxFuture<'_, T>,
    ) -> Result<T, Status> {
        // The body has been handled, so other requests can use its share of the memory during the wait.
        self.body_memory.lock().clear();
        self.forwarded.iter().for_each(RequestReservation::release_message);
        let call = if self.identity.may_read(hub) { Call::GetInstance } else { Call::ViewTaskHub };
        let revoked = self.port.authorizer.wait_until_revoked(
            rule_named(call.name()),
            hub,
            self.authorization.clone(),
            &self.connection,
        );
        tokio::select! {
            result = wait => Ok(result),
            status = revoked => Err(status),
        }
    }

    /// Returns the task hubs that the caller may view. At the gRPC port, any role is enough.
    pub(crate) fn hubs(&self) -> Vec<TaskHub> {
        let mut hubs = self.backend.api.known_hubs();
        hubs.retain(|hub| match self.is_forwarded() {
            true => self.identity.has_role_in(&hub.name),
            false => self.may(Call::ViewTaskHub, &hub.name),
        });
        hubs
    }

    pub(crate) async fn cluster(&self) -> Result<Cluster, Status> {
        self.authorize(Call::Status, "")?;
        self.count_call("")?;
        self.backend.cluster.status().await
    }

    /// Fails if the connection of the caller may not change the cluster.
    pub(crate) fn check_operator_connection(&self) -> Result<(), Status> {
        let mut extensions = Extensions::new();
        extensions.insert(self.connection.clone());
        self.backend.cluster.check_connection(&self.call_headers, &extensions)
    }

    /// Reads the body of the request when the node has memory for it.
    pub(crate) async fn read_body(&self, body: Body) -> Result<Bytes, Status> {
        if self.is_forwarded() {
            let bytes = axum::body::to_bytes(body, usize::MAX).await;
            return bytes.map_err(|error| Status::internal(error.to_string()));
        }
        let (bytes, reservations) =
            self.port.throttle.read_http_body(&self.connection, body).await?;
        self.body_memory.lock().extend(reservations);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_call_has_a_rule() {
        for call in Call::ALL {
            assert!(rule_named(call.name()).is_some(), "{call:?}");
        }
    }
}
