//! Roles, and the rules that grant them to callers.
//!
//! Only Durahub has the roles `viewer` and `admin`. The others also exist in Microsoft's Durable Task Scheduler.
//!
//! | Role | Permissions in a task hub |
//! | --- | --- |
//! | `viewer` | use the dashboard and the REST API to see names, ids, times and statuses, but no payloads |
//! | `reader` | read instances, entities and histories |
//! | `worker` | receive and complete work items |
//! | `contributor` | the same as `reader` and `worker`; start, change and purge instances; signal entities |
//! | `admin` | the same as `contributor`; create, delete and configure the task hub |
//!
//! The role `admin` in all task hubs (`admin@*`) also allows its holder to operate the cluster.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use std::fmt;

/// Set of permissions in a task hub.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    /// Reads at the HTTP port, without payloads and error messages.
    Viewer,
    /// Reads instances, entities and histories.
    Reader,
    /// Receives and completes work items.
    Worker,
    /// May make all calls of SDK clients and workers.
    Contributor,
    /// May make all calls, including calls that change task hubs.
    Admin,
}

impl Role {
    /// All roles.
    pub(crate) const ALL: [Role; 5] =
        [Role::Viewer, Role::Reader, Role::Worker, Role::Contributor, Role::Admin];

    /// Name of the role in a grant.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Role::Viewer => "viewer",
            Role::Reader => "reader",
            Role::Worker => "worker",
            Role::Contributor => "contributor",
            Role::Admin => "admin",
        }
    }
}

/// A role, and a pattern for the task hubs in which the role applies. Examples of patterns: `orders`, `orders-*`, `*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The granted role.
    pub(crate) role: Role,
    hubs: String,
}

impl Grant {
    /// Reads a grant in the form `ROLE@HUB`. Returns `None` if the text is not valid.
    #[must_use]
    pub fn parse(text: &str) -> Option<Grant> {
        let (role, hubs) = text.trim().split_once('@')?;
        let role = Role::ALL.into_iter().find(|known| known.name().eq_ignore_ascii_case(role))?;
        let name = hubs.strip_suffix('*').unwrap_or(hubs);
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        let is_valid = !hubs.is_empty() && hubs.len() <= 64 && name.chars().all(is_allowed);
        is_valid.then(|| Grant { role, hubs: hubs.to_owned() })
    }

    /// The role `admin` in all task hubs.
    pub(crate) fn admin_of_all_hubs() -> Grant {
        Grant { role: Role::Admin, hubs: "*".to_owned() }
    }

    /// Whether the grant applies to a task hub.
    #[must_use]
    pub(crate) fn covers(&self, hub: &str) -> bool {
        match self.hubs.strip_suffix('*') {
            Some(prefix) => hub.starts_with(prefix),
            None => self.hubs == hub,
        }
    }

    /// Whether the grant applies to all task hubs. Such a grant also applies to the cluster as a whole.
    #[must_use]
    pub(crate) fn covers_all_hubs(&self) -> bool {
        self.hubs == "*"
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.role.name(), self.hubs)
    }
}

/// Condition that selects the callers to which a rule applies.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Principal {
    /// Name of a static token, name claim of a JSON Web Token, or a name in a client certificate.
    Name(String),
    /// `CLAIM:VALUE`: a value in a claim of a JSON Web Token. Both parts can contain colons.
    Claim(String),
}

/// A grant, and the callers that have it. The text form is `NAME=ROLE@HUB` or `claim.CLAIM:VALUE=ROLE@HUB`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantRule {
    principal: Principal,
    grant: Grant,
}

impl GrantRule {
    /// Reads a rule in its text form. Returns `None` if the text is not valid.
    #[must_use]
    pub fn parse(text: &str) -> Option<GrantRule> {
        let (principal, grant) = text.trim().rsplit_once('=')?;
        let (principal, grant) = (principal.trim(), Grant::parse(grant)?);
        let principal = match principal.strip_prefix("claim.") {
            Some(rest) => {
                let (claim, value) = rest.split_once(':')?;
                if claim.is_empty() || value.is_empty() {
                    return None;
                }
                Principal::Claim(rest.to_owned())
            }
            None if principal.is_empty() => return None,
            None => Principal::Name(principal.to_owned()),
        };
        Some(GrantRule { principal, grant })
    }
}

/// All rules, indexed for lookups.
#[derive(Clone, Debug, Default)]
pub(crate) struct GrantRules {
    by_name: BTreeMap<String, Vec<Grant>>,
    by_claim: BTreeMap<String, Vec<Grant>>,
}

impl GrantRules {
    pub(crate) fn new(rules: impl IntoIterator<Item = GrantRule>) -> GrantRules {
        let mut indexed = GrantRules::default();
        for GrantRule { principal, grant } in rules {
            match principal {
                Principal::Name(name) => indexed.by_name.entry(name).or_default().push(grant),
                Principal::Claim(condition) => {
                    indexed.by_claim.entry(condition).or_default().push(grant)
                }
            }
        }
        indexed
    }

    /// Returns the grants for the name of a caller.
    pub(crate) fn grants_for_name(&self, name: &str) -> &[Grant] {
        self.by_name.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns the conditions `CLAIM:VALUE` of the rules that the claims of a JSON Web Token meet.
    pub(crate) fn met_conditions(&self, claims: &Map<String, Value>) -> Vec<String> {
        self.by_claim.keys().filter(|condition| meets(claims, condition)).cloned().collect()
    }

    /// Returns the grants of a caller that has met these conditions.
    pub(crate) fn grants_for(&self, name: &str, conditions: &[String]) -> Vec<Grant> {
        let of_claims =
            conditions.iter().filter_map(|condition| self.by_claim.get(condition)).flatten();
        of_claims.chain(self.grants_for_name(name)).cloned().collect()
    }
}

/// Whether the claims meet `CLAIM:VALUE`. A dot after the name of an object leads into this object. A claim can be a text, a
/// number, a boolean, or a list of them. Numbers and booleans are compared in their JSON form.
fn meets(claims: &Map<String, Value>, condition: &str) -> bool {
    claims.iter().any(|(claim, value)| {
        let rest = condition.strip_prefix(claim).unwrap_or_default();
        let is_wanted = |value: &Value| match (value, rest.strip_prefix(':')) {
            (Value::String(text), Some(wanted)) => text == wanted,
            (Value::Number(_) | Value::Bool(_), Some(wanted)) => {
                serde_json::to_string(value).is_ok_and(|it| it == wanted)
            }
            _ => false,
        };
        match value {
            Value::Object(inner) => rest.strip_prefix('.').is_some_and(|rest| meets(inner, rest)),
            Value::Array(values) => values.iter().any(is_wanted),
            // The scopes of a token are one text, separated by spaces.
            Value::String(text) if claim == "scope" || claim == "scp" => {
                text.split(' ').any(|it| is_wanted(&it.into()))
            }
            value => is_wanted(value),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_applies_to_one_hub_a_prefix_or_all_hubs() {
        for (grant, covered, not_covered) in [
            ("reader@orders", &["orders"][..], &["order", "orders-2", ""][..]),
            ("worker@orders-*", &["orders-", "orders-2"], &["orders", "x"]),
            ("Admin@*", &["", "a", "default"], &[]),
        ] {
            let grant = Grant::parse(grant).unwrap();
            assert!(covered.iter().all(|hub| grant.covers(hub)), "{grant:?}");
            assert!(not_covered.iter().all(|hub| !grant.covers(hub)), "{grant:?}");
        }
        for bad in ["", "reader", "reader@", "owner@a", "reader@a b", "reader@*a", "@a"] {
            assert_eq!(Grant::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_condition_can_name_the_claims_of_the_common_issuers() {
        let claims = serde_json::json!({
            "https://example.com/roles": ["ops"], "cognito:groups": ["a:b"], "realm_access": { "roles": ["dev"] },
            "kubernetes.io": { "namespace": "shop", "serviceaccount": { "name": "worker" } }, "level": 3,
        });
        for (condition, expected) in [
            ("https://example.com/roles:ops", true),
            ("cognito:groups:a:b", true),
            ("realm_access.roles:dev", true),
            ("kubernetes.io.namespace:shop", true),
            ("kubernetes.io.serviceaccount.name:worker", true),
            ("level:3", true),
            ("cognito:groups:a", false),
            ("realm_access.roles:ops", false),
            ("roles:dev", false),
            ("kubernetes.io.name:worker", false),
            ("levels:3", false),
        ] {
            assert_eq!(meets(claims.as_object().unwrap(), condition), expected, "{condition}");
        }
    }

    #[test]
    fn rules_select_callers_by_name_or_claim() {
        for bad in ["", "=reader@a", "a", "claim.x=reader@a", "claim.:v=reader@a", "a=reader"] {
            assert_eq!(GrantRule::parse(bad), None, "{bad}");
        }
        let texts = [
            "ci=reader@a",
            "claim.roles:ops=admin@*",
            "claim.scope:run=worker@a",
            "spiffe://x/y=z=worker@b",
        ];
        let rules = GrantRules::new(texts.iter().map(|text| GrantRule::parse(text).unwrap()));
        assert_eq!(rules.grants_for_name("ci").len(), 1);
        assert_eq!(rules.grants_for_name("spiffe://x/y=z")[0].role, Role::Worker);
        assert!(rules.grants_for_name("ops").is_empty());
        let claims = |json: serde_json::Value| {
            rules.grants_for("", &rules.met_conditions(json.as_object().unwrap()))
        };
        assert_eq!(
            claims(serde_json::json!({ "roles": ["dev", "ops"] })),
            [Grant::admin_of_all_hubs()]
        );
        assert_eq!(claims(serde_json::json!({ "roles": "ops" })), [Grant::admin_of_all_hubs()]);
        assert_eq!(claims(serde_json::json!({ "scope": "read run" }))[0].role, Role::Worker);
        assert!(claims(serde_json::json!({ "roles": "ops dev", "ops": "roles" })).is_empty());
    }
}
