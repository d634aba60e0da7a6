//! Credentials, and the identities that they prove.

use super::calls::{CallRule, Requirement};
use super::roles::Grant;

/// Kind of credentials that identified a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdentityKind {
    /// The caller sent no credentials, because the server requires none.
    Anonymous,
    /// A static token.
    Token,
    /// A JSON Web Token.
    Jwt,
    /// A client certificate.
    Certificate,
}

impl IdentityKind {
    /// Name of this kind of credentials in the audit log.
    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        match self {
            IdentityKind::Anonymous => "anonymous",
            IdentityKind::Token => "token",
            IdentityKind::Jwt => "jwt",
            IdentityKind::Certificate => "certificate",
        }
    }
}

/// An identified caller and its grants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Name of the caller: the name of its static token, the name claim of its JSON Web Token, or the first name in its
    /// client certificate.
    pub name: String,
    /// Kind of credentials that identified the caller.
    pub kind: IdentityKind,
    pub grants: Vec<Grant>,
    /// Expiry time of the token, in nanoseconds since the Unix epoch. `None` if the credentials have no expiry time.
    pub expires: Option<i64>,
}

impl Identity {
    /// The identity of all callers if the server needs no credentials.
    pub(crate) fn anonymous() -> Identity {
        let grants = vec![Grant::admin_of_all_hubs()];
        Identity {
            name: "anonymous".to_owned(),
            kind: IdentityKind::Anonymous,
            grants,
            expires: None,
        }
    }

    /// Whether the caller may make a call. `hub` is the task hub of the call. It is ignored if the call is not about
    /// one task hub.
    #[must_use]
    pub fn is_allowed(&self, call: &CallRule, hub: &str) -> bool {
        call.needs.is_met_by(&self.grants, hub)
    }

    /// Whether the caller may read in a task hub. Handlers call this function if the message of a call names the task
    /// hub ([`Requirement::ReadNamed`]).
    #[must_use]
    pub fn may_read(&self, hub: &str) -> bool {
        Requirement::Read.is_met_by(&self.grants, hub)
    }

    /// Whether the caller has any role in the task hub.
    #[must_use]
    pub fn has_role_in(&self, hub: &str) -> bool {
        self.grants.iter().any(|grant| grant.covers(hub))
    }
}

/// Credentials that a call carries.
#[derive(Clone, Copy, Debug, Default)]
pub struct Credentials<'a> {
    /// Value of the header `authorization`.
    pub authorization: Option<&'a [u8]>,
    /// Names in the client certificate of the connection. `None` without a certificate.
    pub certificate: Option<&'a [String]>,
}

/// Reason why a caller could not be identified. The caller receives the error text, so the text contains no keys and no
/// tokens.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unauthenticated {
    /// The call carries no credentials that this server accepts.
    #[error(
        "no credentials: send the header `authorization: Bearer TOKEN` (durahub commands: --token-file or \
         DURAHUB_TOKEN){0}"
    )]
    Missing(&'static str),
    /// The credentials are invalid.
    #[error("{0}")]
    Invalid(String),
    /// The server does not have the key that signed the token. The issuer may have published the key since the last
    /// download.
    #[error("the token is signed with an unknown key")]
    UnknownKey,
    /// The server has not been able to download any keys of the issuer, so the token may be valid.
    #[error(
        "the server cannot check the token, because it could not download the keys of the issuer; its log has the reason"
    )]
    NoKeys,
}
