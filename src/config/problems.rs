//! Problems of a configuration.

use std::fmt;

use durahub_base::admission::pressure::Watermark;
use durahub_base::input::choice::most_similar;
use durahub_base::input::{duration, file, size};

use super::{AuthMode, Config};

/// A problem of the configuration, with the origin of the value and the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Key of the setting, such as `partitions`, or `config` for the whole file.
    pub key: String,
    /// The value as the user has written it.
    pub value: String,
    /// The file, the variable or the flag that contains the value.
    pub origin: String,
    /// Description of the allowed values, or the reason why the file cannot be used.
    pub remedy: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} = {} ({}): {}", self.key, self.value, self.origin, self.remedy)
    }
}

/// All problems of a configuration. The list is never empty.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ConfigErrors {
    /// The problems.
    pub problems: Vec<Problem>,
}

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.problems.as_slice() {
            [problem] => write!(f, "invalid configuration: {problem}"),
            problems => {
                write!(f, "invalid configuration, {} problems:", problems.len())?;
                problems.iter().try_for_each(|problem| write!(f, "\n  {problem}"))
            }
        }
    }
}

/// Returns advice on how to fix the unknown key `name` in a configuration file. `known` lists the valid names in the
/// same table. `keys` lists the full keys of all settings.
pub(super) fn unknown_key(name: &str, known: &[&str], keys: &[String]) -> String {
    if known.contains(&name) {
        return "this is the name of a table, not of a setting".to_owned();
    }
    let tables = keys.iter().filter_map(|key| match key.rsplit_once('.') {
        Some((table, last)) => (last == name).then(|| format!("in the table [{table}]")),
        None => (key == name).then(|| "at the beginning of the file, before all tables".to_owned()),
    });
    let tables: Vec<_> = tables.collect();
    if !tables.is_empty() {
        return format!("this key belongs {}", tables.join(" or "));
    }
    match most_similar(name, known.iter().copied()) {
        Some(similar) => format!("unknown key; did you mean {similar}?"),
        None => format!("unknown key; allowed are {}", known.join(", ")),
    }
}

/// Names the cause if a value is not of the kind that its setting needs.
pub(super) fn cause(placeholder: &str, text: &str) -> Option<&'static str> {
    let has_number = text.starts_with(|c: char| c.is_ascii_digit()) && text.parse::<u64>().is_err();
    match placeholder {
        "BYTES" if has_number => size::parse(text).err(),
        "TIME" if has_number => duration::parse(text).err(),
        "FILE" | "DIR" if let Some(problem) = file::path_problem(text) => Some(problem),
        _ => text.contains(char::is_control).then_some(
            "the value contains a control character; in TOML, put a path with backslashes into single quotes",
        ),
    }
}

/// Finds settings that contradict other settings. Returns the key and the remedy for each of them.
pub(super) fn conflicts(config: &Config) -> Vec<(&'static str, &'static str)> {
    let Config { storage, tls, peer_tls, auth, initial_cluster, join, .. } = config;
    let (grpc, http, peer) = (config.grpc_addr, config.http_addr, config.peer_addr);
    let mut found = Vec::new();
    let mut refuse_if =
        |is_wrong: bool, key, remedy| found.extend(is_wrong.then_some((key, remedy)));

    let is_above = match (storage.critical_free, storage.low_free) {
        (Watermark::Bytes(critical), Watermark::Bytes(low)) => critical > low,
        (Watermark::Percent(critical), Watermark::Percent(low)) => critical > low,
        _ => false,
    };
    refuse_if(is_above, "storage.critical_free", "allowed is at most storage.low_free");
    let is_above = config.limits.max_payload_bytes.0 > config.limits.max_message_bytes.0;
    refuse_if(is_above, "limits.max_payload_bytes", "allowed is at most limits.max_message_bytes");

    let (cert, peer_cert) = (tls.cert_file.is_some(), peer_tls.cert_file.is_some());
    let remedy = "set this setting together with tls.cert_file";
    refuse_if(tls.key_file.is_some() != cert, "tls.key_file", remedy);
    let remedy = "set this setting together with peer_tls.cert_file";
    refuse_if(peer_tls.key_file.is_some() != peer_cert, "peer_tls.key_file", remedy);
    refuse_if(peer_tls.ca_file.is_some() != peer_cert, "peer_tls.ca_file", remedy);

    let has = |mode: AuthMode| auth.modes().contains(&mode);
    let is_incomplete = has(AuthMode::Certificate) && !(cert && tls.client_ca_file.is_some());
    let remedy = "certificate needs tls.cert_file and tls.client_ca_file";
    refuse_if(is_incomplete, "auth.mode", remedy);
    let is_incomplete = has(AuthMode::Token) && auth.tokens_file.is_none();
    refuse_if(is_incomplete, "auth.tokens_file", "auth.mode token needs this setting");
    let jwt = &auth.jwt;
    let has_main_issuer =
        !jwt.issuer.is_empty() || jwt.jwks_url.is_some() || jwt.jwks_file.is_some();
    if has(AuthMode::Jwt) && (has_main_issuer || jwt.issuers_file.is_none()) {
        let remedy = "auth.mode jwt needs this setting";
        let is_wrong = jwt.jwks_file.is_some() == jwt.jwks_url.is_some();
        let either = "auth.mode jwt needs either this setting or auth.jwt.jwks_url";
        refuse_if(is_wrong, "auth.jwt.jwks_file", either);
        refuse_if(jwt.issuer.is_empty(), "auth.jwt.issuer", remedy);
        refuse_if(jwt.audience.is_empty(), "auth.jwt.audience", remedy);
    }
    if let Some(client_id) = &auth.oidc.client_id {
        refuse_if(!has(AuthMode::Jwt), "auth.mode", "auth.oidc.client_id needs the mode jwt");
        refuse_if(
            !auth.jwt.audience.contains(client_id),
            "auth.jwt.audience",
            "add auth.oidc.client_id to this list",
        );
        refuse_if(
            !super::allowed::is_secure_url(&auth.jwt.issuer),
            "auth.jwt.issuer",
            "auth.oidc.client_id needs an https:// URL here",
        );
        refuse_if(
            config.http.public_url.is_none(),
            "http.public_url",
            "auth.oidc.client_id needs this setting",
        );
    }

    let is_unreachable = peer.ip().is_unspecified() && config.advertise_peer.is_none();
    let remedy = "set the HOST:PORT under which the other nodes reach this node";
    refuse_if(!join.is_empty() && is_unreachable, "advertise_peer", remedy);
    let remedy = "only a single node without a data directory may skip time; set ephemeral too, and join no cluster";
    let is_for_tests = config.ephemeral && join.is_empty();
    refuse_if(config.skip_time && !is_for_tests, "skip_time", remedy);
    refuse_if(config.skip_time_while_waiting && !is_for_tests, "skip_time_while_waiting", remedy);
    let remedy =
        "only a server for tests may fail such a wait; set ephemeral too, and join no cluster";
    refuse_if(config.fail_waits_on_hold && !is_for_tests, "fail_waits_on_hold", remedy);
    let is_single = join.is_empty() && initial_cluster.len() <= 1;
    let remedy =
        "in a cluster, a node could bring back an old file when it restarts; use durahub hub apply";
    refuse_if(config.apply.is_some() && !is_single, "apply", remedy);
    if !initial_cluster.is_empty() {
        let is_member = config.node_id.is_some_and(|id| initial_cluster.contains_key(&id));
        refuse_if(!is_member, "initial_cluster", "the list must contain the node_id of this node");
        refuse_if(!join.is_empty(), "join", "set either this setting or initial_cluster");
        let remedy = "a node of a cluster must store its votes in a data directory";
        refuse_if(config.ephemeral, "ephemeral", remedy);
    }

    let lacks_location = config.backup.continuous.is_some() && config.backup.to.is_none();
    refuse_if(
        lacks_location,
        "backup.continuous",
        "also set backup.to, the location for the backups",
    );
    let count = config.backup.restore_repartition;
    let is_other = config.backup.restore_from.is_some() && ![0, config.partitions].contains(&count);
    refuse_if(is_other, "backup.restore_repartition", "set partitions to the same number");

    let remedy = "allowed is an address that no other port of this node has";
    refuse_if(http.port() != 0 && http == grpc, "http_addr", remedy);
    refuse_if(peer.port() != 0 && [grpc, http].contains(&peer), "peer_addr", remedy);
    found
}
