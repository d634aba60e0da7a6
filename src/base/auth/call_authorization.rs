//! Authorizes the calls to the gRPC port, the dashboard and the REST API, and writes their audit lines.
//!
//! Each authorized request gets the caller's [`Identity`] and an [`AuditSubject`]. Some responses depend on the
//! caller's roles, so their handlers use the identity. Handlers store the instance id of the call in the audit subject,
//! for the audit log.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use hyper::HeaderMap;
use tonic::body::Body;
use tonic::codegen::http::request::Parts;
use tonic::codegen::http::{Request, Response};
use tonic::{Code, Status};

use super::audit::AuditEntry;
use super::stream_authorization::{StreamAuthorization, token_headers};
use super::{AuditLog, Authorizer, CallRule, Credentials, Denial, Identity, Requirement};
use crate::tls::ConnectionInfo;

/// Task hub of a call without the header `taskhub` (R1.8). The authorizer, the limits and the gRPC services must use
/// the same task hub, so all of them use this constant.
pub const DEFAULT_HUB: &str = "default";

/// Maximum number of characters that an audit line copies from one field of an HTTP request.
const AUDITED_TEXT_MAX: usize = 1000;

fn shortened(text: &str) -> String {
    text.chars().take(AUDITED_TEXT_MAX).collect()
}

/// The instance and the task hub of a call, for its line in the audit log. The handler of the call sets them, because
/// only the handler reads the message.
#[derive(Clone, Debug, Default)]
pub struct AuditSubject(Arc<AuditSubjectCell>);

#[derive(Debug, Default)]
struct AuditSubjectCell {
    instance: OnceLock<String>,
    hub: OnceLock<String>,
}

impl AuditSubject {
    /// Returns the audit subject of a request. If the call is not audited, the function returns a new subject that no
    /// audit line uses.
    #[must_use]
    pub fn of(extensions: &tonic::Extensions) -> AuditSubject {
        extensions.get::<AuditSubject>().cloned().unwrap_or_default()
    }

    /// Sets the instance for the audit line. Only the first call of this function has an effect.
    pub fn set_instance(&self, instance: &str) {
        if !instance.is_empty() {
            let _ = self.0.instance.set(shortened(instance));
        }
    }

    /// Sets the task hub for the audit line. A handler uses this function if the message of the call names the task hub
    /// ([`Requirement::ReadNamed`]).
    pub fn set_hub(&self, hub: &str) {
        let _ = self.0.hub.set(shortened(hub));
    }
}

impl Authorizer {
    /// Writes the audit line for a login, or for a change at the HTTP port, that has no valid credentials.
    pub fn audit_unauthenticated(&self, what: &str, from: SocketAddr) {
        let from = &from.to_string();
        self.0.audit.record(&AuditEntry { from, what, allowed: false, ..Default::default() });
    }

    /// Checks a request to the dashboard or the REST API. Returns the audit line of an allowed request.
    pub fn authorize_request(
        &self,
        identity: &Arc<Identity>,
        rule: Option<&'static CallRule>,
        hub: &str,
        from: SocketAddr,
    ) -> Result<AuditLine<'_>, Status> {
        let decision = self.decide(&Ok(identity.clone()), rule, hub).map(drop);
        let line = AuditLine {
            audit: &self.0.audit,
            rule,
            identity: Some(identity.clone()),
            from: from.to_string(),
            hub: shortened(hub),
            subject: AuditSubject::default(),
            is_allowed: decision.is_ok(),
            code: None,
        };
        decision.map(|()| line).map_err(|denied| status(&denied, rule))
    }

    /// Whether a short call is allowed and needs no audit line. Otherwise the call needs [`Authorizer::authorize_call`].
    /// The token of an allowed call can renew a worker stream on the same connection.
    pub fn allows_without_audit(
        &self,
        rule: &CallRule,
        headers: &HeaderMap,
        connection: &ConnectionInfo,
    ) -> bool {
        let identity = self.identify(&credentials_in(headers, Some(connection)));
        let allowed = self.decide(&identity, Some(rule), hub(headers));
        if allowed.as_ref().is_ok_and(|identity| identity.expires.is_some()) {
            *connection.newest_token.lock() = token_headers(headers);
        }
        connection.completion_refused.store(allowed.is_err(), Ordering::Relaxed);
        !rule.audited && allowed.is_ok()
    }

    /// Executes a call to the gRPC port if its caller is authorized. `rule` is the authorization rule for the call, and
    /// `respond` handles the request.
    pub async fn authorize_call<F: Future<Output = Response<Body>>>(
        &self,
        rule: Option<&'static CallRule>,
        request: Request<Body>,
        respond: impl FnOnce(Request<Body>) -> F,
    ) -> Response<Body> {
        let is_rule_for = |needs| rule.is_some_and(|rule| rule.needs == needs);
        if is_rule_for(Requirement::Nothing) {
            return respond(request).await;
        }
        let (mut head, body) = request.into_parts();
        let identity = self.identify_with_refresh(&credentials(&head)).await;
        let decision = self.decide(&identity, rule, hub(&head.headers));
        let is_audited = rule.is_some_and(|rule| rule.audited)
            || matches!(decision, Err(Denial::Forbidden(_)))
// The unread message of a REST request may be a change.
|| (decision.is_err() && head.uri.path() == super::REST_CALL)
            // For `ReadNamed`, the handler checks the caller's role, because the task hub is named in the request body.
            // A denial by the handler also needs an audit line.
            || (decision.is_ok() && is_rule_for(Requirement::ReadNamed));
        let mut audit_line = (is_audited && self.0.audit.is_enabled()).then(|| {
            let connection = head.extensions.get::<ConnectionInfo>();
            AuditLine {
                audit: &self.0.audit,
                rule,
                identity: identity.as_ref().ok().cloned(),
                from: connection.map(|info| info.remote.to_string()).unwrap_or_default(),
                hub: shortened(hub(&head.headers)),
                subject: AuditSubject::default(),
                is_allowed: decision.is_ok(),
                code: None,
            }
        });
        let identity = match decision {
            Ok(identity) => Arc::clone(identity),
            Err(denied) => return status(&denied, rule).into_http(),
        };
        head.extensions.insert(identity);
        if let Some(line) = &audit_line {
            head.extensions.insert(line.subject.clone());
        }
        let stream_authorization = StreamAuthorization::of(self, rule, &mut head);
        let response = respond(Request::from_parts(head, body));
        let response = match stream_authorization {
            None => response.await,
            Some(stream_authorization) => stream_authorization.watch(response).await,
        };
        if let Some(line) = &mut audit_line {
            let code = code_of(&response);
            line.is_allowed = match code {
                // `gateway/operators.rs` can still deny a change of the cluster after this layer has allowed the call.
                Code::Unauthenticated => false,
                Code::PermissionDenied => !is_rule_for(Requirement::ReadNamed),
                _ => true,
            };
            line.code = line.is_allowed.then_some(code);
        }
        response
    }
}

/// Returns the credentials that a request carries.
pub fn credentials(head: &Parts) -> Credentials<'_> {
    credentials_in(&head.headers, head.extensions.get())
}

fn credentials_in<'a>(
    headers: &'a HeaderMap,
    connection: Option<&'a ConnectionInfo>,
) -> Credentials<'a> {
    Credentials {
        authorization: headers.get("authorization").map(|value| value.as_bytes()),
        certificate: connection
            .and_then(|info| info.certificate.as_ref())
            .map(|certificate| certificate.names()),
    }
}

/// Returns the task hub that a call names. If the header `taskhub` is not valid text, the function returns a name that
/// no task hub can have.
pub fn hub(headers: &HeaderMap) -> &str {
    match headers.get("taskhub") {
        None => DEFAULT_HUB,
        Some(value) => value.to_str().unwrap_or("\u{0}"),
    }
}

/// Returns the gRPC status for a denied call.
pub(crate) fn status(denied: &Denial, rule: Option<&'static CallRule>) -> Status {
    match (denied, rule) {
        // The server has a rule for each call that it implements. A call without a rule is therefore not implemented
        // (R1.4). The default health check of AWS's load balancer expects this answer, and has no credentials.
        (_, None) => Status::unimplemented("no such call"),
        // Clients repeat a call with this code.
        (Denial::Unauthenticated(super::Unauthenticated::NoKeys), _) => {
            Status::unavailable(denied.to_string())
        }
        (Denial::Unauthenticated(_), _) => Status::unauthenticated(denied.to_string()),
        (Denial::Forbidden(text), Some(_)) => Status::permission_denied(text),
    }
}

/// Returns the gRPC code of a response. If a call fails before its response begins, the headers contain the code. All
/// other responses count as OK.
pub fn code_of(response: &Response<Body>) -> Code {
    let code = response.headers().get("grpc-status");
    code.map_or(Code::Ok, |code| Code::from_bytes(code.as_bytes()))
}

/// The line of a call in the audit log. The line is written when this value is dropped, because the response code is
/// known only then. If the caller disconnects before the response, the line has no code. The call may have taken effect
/// nevertheless.
pub struct AuditLine<'a> {
    audit: &'a AuditLog,
    rule: Option<&'static CallRule>,
    identity: Option<Arc<Identity>>,
    from: String,
    hub: String,
    subject: AuditSubject,
    is_allowed: bool,
    code: Option<Code>,
}

impl AuditLine<'_> {
    /// Sets the instance or node that the request is about. Only the first subject that is not empty counts.
    pub fn set_subject(&self, subject: &str) {
        self.subject.set_instance(subject);
    }

    pub fn set_code(&mut self, code: Code) {
        self.is_allowed = code != Code::PermissionDenied;
        self.code = self.is_allowed.then_some(code);
    }
}

impl Drop for AuditLine<'_> {
    fn drop(&mut self) {
        if self.is_allowed && !self.rule.is_some_and(|rule| rule.audited) {
            return;
        }
        let is_about_hub = self.rule.is_some_and(|rule| rule.needs.is_about_a_hub());
        let AuditSubjectCell { instance, hub } = &*self.subject.0;
        let identity = self.identity.as_ref();
        self.audit.record(&AuditEntry {
            who: identity.map(|identity| (identity.name.as_str(), identity.kind.name())),
            from: &self.from,
            what: self.rule.map_or("?", CallRule::name),
            hub: if is_about_hub { &self.hub } else { hub.get().map_or("", String::as_str) },
            subject: instance.get().map_or("", String::as_str),
            allowed: self.is_allowed,
            code: self.code.map(|code| code as i32),
            removed: &[],
        });
    }
}
