//! Authentication and authorization: decides whether a caller may make a call to a port of this node.
//!
//! The caller proves its identity by the header `authorization` or by the client certificate of its connection. The
//! authorizer turns these credentials into an [`Identity`] with grants, and compares the grants with the rule for the
//! call. A caller without valid credentials gets `UNAUTHENTICATED`, a caller without the necessary role gets
//! `PERMISSION_DENIED` (R1.15). A call that has no rule is never allowed. A long-lived call, such as a worker stream,
//! is checked again when its token expires and when rules or keys are loaded again (R1.14).
//!
//! - [`roles`]: roles, grants, and the rules that assign grants to callers;
//! - [`calls`]: the rule for each call;
//! - [`identity`]: credentials and identities;
//! - [`tokens`]: static tokens, stored as hashes;
//! - [`jwt`], [`signatures`], [`https_get`]: JSON Web Tokens, their signatures, and the download of the issuer's keys;
//! - [`issuers`]: the issuers of these tokens;
//! - [`oidc`], [`session`]: the login of browsers with OpenID Connect;
//! - [`audit`]: the audit log;
//! - [`call_authorization`]: authorizes all calls to the gRPC port. [`Authorizer::authorize_page`] does the same for
//!   the HTTP port, and [`Authorizer::authorize_operator`] for operators at the peer port;
//! - [`stream_authorization`]: ends long-lived calls that are no longer allowed.

mod audit;
pub mod call_authorization;
mod calls;
pub(crate) mod https_get;
mod identity;
mod issuers;
pub mod jwt;
pub mod oidc;
pub mod roles;
mod session;
pub mod signatures;
pub(crate) mod stream_authorization;
pub mod tokens;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use serde::Deserialize;
use tokio::sync::{Mutex as AsyncMutex, Semaphore, watch};

pub use audit::AuditLog;
pub use call_authorization::{AuditSubject, DEFAULT_HUB, code_of};
pub(crate) use calls::REST_CALL;
pub use calls::{CallRule, Requirement, all as all_calls, rpc, rule_named};
pub(crate) use identity::IdentityKind;
pub use identity::{Credentials, Identity, Unauthenticated};
pub use issuers::{IssuersFile, is_secure_url};
pub use jwt::{JwtSettings, KeySource};
pub use roles::{Grant, GrantRule};
pub use session::SessionSettings;
pub use tokens::new_token;

use self::jwt::Expiry;
pub use self::stream_authorization::StreamAccess;
use crate::clock::Clock;
use crate::input::file;
use issuers::Issuer;
use jwt::ValidToken;
use roles::GrantRules;
use session::Session;
use tokens::{StaticToken, TokenHash};

/// Maximum number of JSON Web Tokens in the cache of valid tokens. A full cache is emptied.
const MAX_CACHED_TOKENS: usize = 4096;
/// Shortest time between two downloads of the issuer's keys, in nanoseconds.
const MIN_KEY_FETCH_INTERVAL: i64 = 5_000_000_000;
/// Maximum number of calls that wait for a download of the issuer's keys. These callers are not authenticated yet, so
/// their number must have a limit.
const MAX_WAITING_CALLS: usize = 1024;

/// Settings of authentication and authorization.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthSettings {
    /// Whether callers need credentials. If this is false, every caller may make every call.
    pub requires_credentials: bool,
    /// File with static tokens. `None`: the server accepts no static tokens.
    pub tokens: Option<PathBuf>,
    /// Rules for valid JSON Web Tokens. `None`: the server accepts no JSON Web Tokens.
    pub jwt: Option<JwtSettings>,
    /// Further issuers of JSON Web Tokens.
    pub issuers_file: Option<IssuersFile>,
    /// `None`: a single sign-on lasts as long as its ID token.
    pub sessions: Option<SessionSettings>,
    /// Whether a caller can authenticate with a client certificate.
    pub certificates: bool,
    /// Grant rules in their text form. The configuration has checked their syntax.
    pub grants: Vec<String>,
    /// File with further grant rules.
    pub grants_file: Option<PathBuf>,
    /// Whether `/metrics` needs no credentials.
    pub open_metrics: bool,
}

/// Problems in the files with tokens, grants and keys. Each text describes one problem.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.join("; "))]
pub struct SetupError(pub Vec<String>);

/// Reason why a call is not allowed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// The caller has no valid credentials.
    #[error("{0}")]
    Unauthenticated(#[from] Unauthenticated),
    /// The caller is authenticated, but lacks the necessary role.
    #[error("{0}")]
    Forbidden(String),
}

/// Checks the callers of a node. Clones share their state.
#[derive(Clone)]
pub struct Authorizer(Arc<Shared>);

struct Shared {
    settings: AuthSettings,
    audit: AuditLog,
    pub(crate) clock: Clock,
    anonymous: Arc<Identity>,
    state: RwLock<Arc<LoadedRules>>,
    /// Time of the last download of each issuer's keys, in nanoseconds since the Unix epoch. The inner mutex also
    /// prevents concurrent downloads.
    last_key_fetch: Mutex<BTreeMap<String, Arc<AsyncMutex<i64>>>>,
    /// Permits for calls that wait for a download of the issuer's keys.
    key_fetch_slots: Semaphore,
    /// Notifies long-lived calls that rules or keys were loaded again.
    changes: watch::Sender<()>,
}

/// Tokens, grants and keys that the authorizer loaded last.
#[derive(Default)]
struct LoadedRules {
    tokens: BTreeMap<TokenHash, StaticToken>,
    rules: GrantRules,
    issuers: Vec<Issuer>,
    session_key: Option<ring::hmac::Key>,
    /// Cache of the identities of valid JSON Web Tokens, by the hash of the token.
    valid_tokens: Mutex<BTreeMap<TokenHash, Arc<Identity>>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GrantsFile {
    #[serde(default)]
    grants: Vec<String>,
}

impl Authorizer {
    /// Loads the files and downloads the issuer's keys. If the download fails, the authorizer starts without the keys
    /// and tries again later.
    ///
    /// # Errors
    /// [`SetupError`] when a file cannot be used.
    pub async fn start(
        settings: AuthSettings,
        audit: AuditLog,
        clock: Clock,
    ) -> Result<Authorizer, SetupError> {
        signatures::install();
        let state = RwLock::new(Arc::new(load_rules(&settings)?));
        let authorizer = Authorizer(Arc::new(Shared {
            settings,
            audit,
            clock,
            anonymous: Arc::new(Identity::anonymous()),
            state,
            last_key_fetch: Mutex::default(),
            key_fetch_slots: Semaphore::new(MAX_WAITING_CALLS),
            changes: watch::Sender::default(),
        }));
        authorizer.refresh_all_keys().await;
        Ok(authorizer)
    }

    /// Checks the files that [`Authorizer::start`] would load. It does not contact the issuer.
    ///
    /// # Errors
    /// [`SetupError`] with all problems of the files.
    pub fn check(settings: &AuthSettings) -> Result<(), SetupError> {
        signatures::install();
        load_rules(settings).map(drop)
    }

    /// Loads the files again. Long-lived calls continue if their callers are still allowed to make them.
    ///
    /// # Errors
    /// [`SetupError`] when a file cannot be used. The node then keeps the rules and keys that it has.
    pub fn reload(&self) -> Result<(), SetupError> {
        let mut state = load_rules(&self.0.settings)?;
        let mut current = self.0.state.write();
        // Keep the downloaded keys. Copy them under the write lock, so that the result of a concurrent download is not
        // lost.
        for issuer in state.issuers.iter_mut().filter(|it| it.keys.is_none()) {
            let old = current.issuers.iter().find(|old| old.settings.keys == issuer.settings.keys);
            issuer.keys = old.and_then(|old| old.keys.clone());
        }
        *current = Arc::new(state);
        drop(current);
        self.0.changes.send_replace(());
        Ok(())
    }

    /// Downloads the issuer's keys at the configured interval, for as long as the node runs.
    pub async fn run_key_refresh(self) {
        let Some(interval) = self.refresh_interval() else { return };
        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.refresh_all_keys().await;
        }
    }

    /// Whether the server needs no credentials, so that every caller may make every call.
    #[must_use]
    pub fn is_open(&self) -> bool {
        !self.0.settings.requires_credentials
    }

    /// Time between two downloads of the issuer's keys. `None` if the keys are in a file, or if the server accepts no
    /// JSON Web Tokens.
    fn refresh_interval(&self) -> Option<Duration> {
        match self.0.settings.jwt.as_ref().map(|jwt| &jwt.keys) {
            Some(KeySource::Url { refresh, .. }) => Some(*refresh),
            _ => self.0.settings.issuers_file.as_ref().map(|file| file.refresh),
        }
    }

    async fn refresh_all_keys(&self) {
        let state = self.0.state.read().clone();
        futures::future::join_all(state.issuers.iter().map(|issuer| self.refresh_keys(issuer)))
            .await;
    }

    /// Downloads an issuer's keys. Does nothing if the last download ended less than five seconds ago, or if too many
    /// calls already wait for a download.
    async fn refresh_keys(&self, issuer: &Issuer) {
        let Ok(_permit) = self.0.key_fetch_slots.try_acquire() else { return };
        let never = || Arc::new(AsyncMutex::new(i64::MIN / 2));
        let last_key_fetch = self
            .0
            .last_key_fetch
            .lock()
            .entry(issuer.settings.issuer.clone())
            .or_insert_with(never)
            .clone();
        let mut last_key_fetch = last_key_fetch.lock().await;
        if self.0.clock.now() - *last_key_fetch < MIN_KEY_FETCH_INTERVAL {
            return;
        }
        if let Some(keys) = issuer.download_keys().await {
            let mut state = self.0.state.write();
            let mut issuers = state.issuers.clone();
            for same in issuers.iter_mut().filter(|it| it.settings.keys == issuer.settings.keys) {
                same.keys = Some(keys.clone());
            }
            // The cache of valid tokens is emptied, because the issuer may have withdrawn an old key.
            *state = Arc::new(LoadedRules {
                tokens: state.tokens.clone(),
                rules: state.rules.clone(),
                issuers,
                session_key: state.session_key.clone(),
                valid_tokens: Mutex::default(),
            });
            drop(state);
            self.0.changes.send_replace(());
        }
        *last_key_fetch = self.0.clock.now();
    }

    /// Returns the token of a session for a valid ID token. `None` if sessions are off.
    pub fn begin_session(&self, id_token: &str) -> Option<String> {
        let (state, sessions) = (self.0.state.read().clone(), self.0.settings.sessions.as_ref()?);
        let issuer = state.issuers.iter().find(|it| it.own.is_none())?;
        let token =
            jwt::check(id_token, issuer.keys.as_ref()?, &issuer.settings, Expiry::Checked).ok()?;
        let expires = self.0.clock.now() + sessions.time.as_nanos() as i64;
        let session = Session {
            name: token.name,
            claims: state.rules.met_conditions(&token.claims),
            expires,
        };
        Some(session.sign(state.session_key.as_ref()?))
    }

    /// Finds the identity of a caller by its credentials.
    ///
    /// # Errors
    /// [`Unauthenticated`] if the credentials are missing or invalid. After [`Unauthenticated::UnknownKey`], a second
    /// attempt can succeed if the issuer's keys are downloaded first.
    pub fn identify(
        &self,
        credentials: &Credentials<'_>,
    ) -> Result<Arc<Identity>, Unauthenticated> {
        self.identify_with(credentials, Expiry::Checked)
    }

    fn identify_with(
        &self,
        credentials: &Credentials<'_>,
        expiry: Expiry,
    ) -> Result<Arc<Identity>, Unauthenticated> {
        if self.is_open() {
            return Ok(self.0.anonymous.clone());
        }
        let (settings, state) = (&self.0.settings, self.0.state.read().clone());
        match (credentials.authorization, credentials.certificate) {
            (Some(header), _)
                if settings.tokens.is_some()
                    || settings.jwt.is_some()
                    || settings.issuers_file.is_some() =>
            {
                self.identify_by_token(&state, header, expiry)
            }
            (_, Some(names)) if settings.certificates => {
                let grants = names.iter().flat_map(|name| state.rules.grants_for_name(name));
                let (name, kind) = (names.first().cloned(), IdentityKind::Certificate);
                let (name, grants) = (name.unwrap_or_default(), grants.cloned().collect());
                Ok(Arc::new(Identity { name, kind, grants, expires: None }))
            }
            _ => Err(Unauthenticated::Missing(match settings.certificates {
                true => ", or use a client certificate that this server trusts",
                false => "",
            })),
        }
    }

    fn identify_by_token(
        &self,
        state: &LoadedRules,
        header: &[u8],
        expiry: Expiry,
    ) -> Result<Arc<Identity>, Unauthenticated> {
        let wrong = |text: &str| Unauthenticated::Invalid(text.to_owned());
        let token = bearer_token(header)
            .ok_or_else(|| wrong("the header authorization must be `Bearer TOKEN`"))?;
        let now = self.0.clock.now();
        let hash = tokens::hash(token.as_bytes());
        if let Some(token) = state.tokens.get(&hash) {
            if expiry == Expiry::Checked && token.expires.is_some_and(|expires| expires <= now) {
                return Err(wrong("the token has expired"));
            }
            let rule_grants = state.rules.grants_for_name(&token.name).iter();
            let grants = token.grants.iter().chain(rule_grants).cloned().collect();
            let (name, kind, expires) = (token.name.clone(), IdentityKind::Token, token.expires);
            return Ok(Arc::new(Identity { name, kind, grants, expires }));
        }
        if Session::is_token(token) {
            let session = state.session_key.as_ref().and_then(|key| Session::verify(token, key));
            let Session { name, claims, expires } = session
                .filter(|it| it.expires > now)
                .ok_or_else(|| wrong("the session has ended"))?;
            let grants = state.rules.grants_for(&name, &claims);
            return Ok(Arc::new(Identity {
                name,
                kind: IdentityKind::Jwt,
                grants,
                expires: Some(expires),
            }));
        }
        if let Some(identity) = state.valid_tokens.lock().get(&hash)
            && identity.expires.is_some_and(|expires| expires > now)
        {
            return Ok(identity.clone());
        }
        let issuer = issuers::of_token(&state.issuers, token)
            .ok_or_else(|| wrong("the token is unknown"))?;
        let keys = issuer.keys.as_ref().ok_or(Unauthenticated::NoKeys)?;
        let ValidToken { name, claims, expires } =
            jwt::check(token, keys, &issuer.settings, expiry)?;
        let rules = issuer.own.as_ref().map_or(&state.rules, |(_, rules)| rules);
        let grants = rules.grants_for(&name, &rules.met_conditions(&claims));
        let name =
            issuer.own.as_ref().map(|(issuer, _)| format!("{issuer}/{name}")).unwrap_or(name);
        if claims.contains_key("_claim_names") {
            tracing::warn!(
                name,
                "the issuer has left the groups out of a token, because there are too many; grant by app roles"
            );
        }
        let (kind, expires) = (IdentityKind::Jwt, Some(expires));
        let identity = Arc::new(Identity { name, kind, grants, expires });
        let mut valid_tokens = state.valid_tokens.lock();
        if valid_tokens.len() >= MAX_CACHED_TOKENS {
            valid_tokens.clear();
        }
        valid_tokens.insert(hash, identity.clone());
        Ok(identity)
    }

    /// Finds the identity of a caller like [`Authorizer::identify`]. If the key of a token is unknown, the function
    /// downloads the issuer's keys and tries again.
    ///
    /// # Errors
    /// [`Unauthenticated`] without valid credentials.
    pub async fn identify_with_refresh(
        &self,
        credentials: &Credentials<'_>,
    ) -> Result<Arc<Identity>, Unauthenticated> {
        match self.identify(credentials) {
            Err(Unauthenticated::UnknownKey | Unauthenticated::NoKeys) => {
                let (state, token) =
                    (self.0.state.read().clone(), credentials.authorization.and_then(bearer_token));
                if let Some(issuer) = issuers::of_token(&state.issuers, token.unwrap_or_default()) {
                    Box::pin(self.refresh_keys(issuer)).await;
                }
                self.identify(credentials)
            }
            result => result,
        }
    }

    /// Decides whether a caller may make a call. A call without a rule is never allowed. Returns the identity of the
    /// caller if the call is allowed.
    fn decide<'a>(
        &self,
        identity: &'a Result<Arc<Identity>, Unauthenticated>,
        rule: Option<&CallRule>,
        hub: &str,
    ) -> Result<&'a Arc<Identity>, Denial> {
        let identity = identity.as_ref().map_err(Clone::clone)?;
        let rule = rule.ok_or_else(|| Denial::Forbidden("no such call".into()))?;
        self.authorize(identity, rule, hub).map(|()| identity)
    }

    /// Checks whether the grants of a caller allow a call in a task hub.
    ///
    /// # Errors
    /// [`Denial::Forbidden`] with a sentence that names the missing role.
    pub(crate) fn authorize(
        &self,
        identity: &Identity,
        call: &CallRule,
        hub: &str,
    ) -> Result<(), Denial> {
        if identity.is_allowed(call, hub) {
            return Ok(());
        }
        let place = match call.needs.is_about_a_hub() {
            true => format!(" in the task hub {hub:?}"),
            false => String::new(),
        };
        let (name, method, role) = (&identity.name, call.name(), call.needs.lowest_role());
        Err(Denial::Forbidden(format!(
            "{name:?} may not call {method}{place}: the call needs {role}; ask an operator for a grant (auth.grants)"
        )))
    }

    /// Checks whether a caller may read a page of the HTTP port.
    ///
    /// # Errors
    /// [`Denial`] when the caller may not read the page.
    pub async fn authorize_page(
        &self,
        path: &str,
        credentials: &Credentials<'_>,
    ) -> Result<(), Denial> {
        const OTHER: CallRule = CallRule { path: "/", needs: Requirement::Operate, audited: false };
        let call = calls::page(path).unwrap_or(&OTHER);
        let is_public = call.needs == Requirement::Nothing
            || (path == "/metrics" && self.0.settings.open_metrics)
            || self.is_open();
        if is_public {
            return Ok(());
        }
        let identity = self.identify_with_refresh(credentials).await?;
        self.authorize(&identity, call, "")
    }

    /// Checks whether an operator may make a call to the peer port, and writes the audit line. `subject` names the node
    /// that the call changes.
    ///
    /// # Errors
    /// [`Denial`] when the operator may not make the call.
    pub fn authorize_operator(
        &self,
        method: &str,
        subject: &str,
        credentials: &Credentials<'_>,
    ) -> Result<(), Denial> {
        let identity = self.identify(credentials);
        let call = calls::operator(method);
        let decision = self.decide(&identity, call, "").map(drop);
        if decision.is_err() || call.is_some_and(|call| call.audited) {
            let identity = identity.as_ref().ok();
            self.0.audit.record(&audit::AuditEntry {
                who: identity.map(|identity| (identity.name.as_str(), identity.kind.name())),
                from: "peer port",
                what: method,
                subject,
                allowed: decision.is_ok(),
                ..Default::default()
            });
        }
        decision
    }
}

fn bearer_token(header: &[u8]) -> Option<&str> {
    let (word, token) = std::str::from_utf8(header).ok()?.split_once(' ')?;
    word.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Loads tokens, grants and keys from files. Keys that come from a URL are downloaded later.
fn load_rules(settings: &AuthSettings) -> Result<LoadedRules, SetupError> {
    let mut problems = Vec::new();
    let tokens = match &settings.tokens {
        Some(path) => tokens::read(path, &mut problems),
        None => BTreeMap::new(),
    };
    let mut rules: Vec<GrantRule> =
        settings.grants.iter().filter_map(|text| GrantRule::parse(text)).collect();
    if let Some(path) = &settings.grants_file {
        match file::read_toml::<GrantsFile>(path) {
            Err(text) => problems.push(format!("{}: {text}", path.display())),
            Ok(file) => {
                for text in file.grants {
                    match GrantRule::parse(&text) {
                        Some(rule) => rules.push(rule),
                        None => problems
                            .push(format!("{}: {text:?} is not WHO=ROLE@HUB", path.display())),
                    }
                }
            }
        }
    }
    let issuers = issuers::load(settings, &mut problems);
    let session_key =
        settings.sessions.as_ref().and_then(|SessionSettings { key_file, .. }| {
            session::read_key(key_file)
                .map_err(|text| problems.push(format!("{}: {text}", key_file.display())))
                .ok()
        });
    if !problems.is_empty() {
        return Err(SetupError(problems));
    }
    Ok(LoadedRules {
        tokens,
        rules: GrantRules::new(rules),
        issuers,
        session_key,
        valid_tokens: Mutex::default(),
    })
}
