//! The parameters of a request from its path, its query and its form.

use std::str::FromStr;

use axum::extract::{FromRequestParts as _, RawPathParams};
use axum::http::request::Parts;
use tonic::Status;

/// In a path, this id means that the parameter `id` of the query contains the real id. Browsers and proxies change a
/// path that contains an id such as `..` or `a/b`.
pub(crate) const ID_IN_QUERY: &str = "-";

/// Names and values. A name can occur several times.
#[derive(Clone, Debug, Default)]
pub(crate) struct Parameters(pub Vec<(String, String)>);

impl Parameters {
    /// Reads a query or a form.
    pub(crate) fn decode(encoded: &[u8]) -> Parameters {
        Parameters(serde_html_form::from_bytes(encoded).unwrap_or_default())
    }

    /// Returns the parameters of the path, and those of the query.
    pub(crate) async fn of(request: &mut Parts) -> Result<(Parameters, Parameters), Status> {
        let query = Parameters::decode(request.uri.query().unwrap_or_default().as_bytes());
        let path = RawPathParams::from_request_parts(request, &()).await;
        let path = path.map_err(|_| {
            Status::invalid_argument("the path is not UTF-8; percent-encode each id")
        })?;
        let path = path.iter().map(|(name, value)| match (name, value, query.optional("id")) {
            ("id", ID_IN_QUERY, Some(id)) => (name.to_owned(), id.to_owned()),
            _ => (name.to_owned(), value.to_owned()),
        });
        Ok((Parameters(path.collect()), query))
    }

    pub(crate) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(own, _)| own == name).map(|(_, value)| value.as_str())
    }

    /// Returns the last value with this name. An empty value counts as missing.
    pub(crate) fn optional(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .rfind(|(own, _)| own == name)
            .map(|(_, value)| value.as_str())
            .filter(|it| !it.is_empty())
    }

    /// Returns the last value with this name, or the empty text.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.optional(name).unwrap_or_default()
    }

    /// Returns the entries of a value that commas separate.
    pub(crate) fn list(&self, name: &str) -> Vec<String> {
        let entries = self.get(name).split(',').map(str::trim);
        entries.filter(|entry| !entry.is_empty()).map(str::to_owned).collect()
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.optional(name).is_some()
    }

    /// Returns a number, or 0 if the parameter is missing.
    pub(crate) fn number<T: FromStr + Default>(&self, name: &str) -> Result<T, Status> {
        let number = self.optional(name).map_or_else(|| Ok(T::default()), str::parse);
        number.map_err(|_| {
            Status::invalid_argument(format!(
                "{name}: must be a whole number that is not negative and not too large"
            ))
        })
    }

    /// Replaces all values with this name. The empty value only removes them.
    pub(crate) fn set(&mut self, name: &str, value: impl ToString) {
        self.0.retain(|(own, _)| own != name);
        self.0.extend(
            Some((name.to_owned(), value.to_string())).filter(|(_, value)| !value.is_empty()),
        );
    }
}
