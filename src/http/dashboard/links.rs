//! Creates all URLs of the dashboard. Only this file puts an id into a URL, because an id can contain any character.

use std::fmt;

use durahub_api::model::{ItemKind, entity_name};
use maud::Render;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::assets;
use crate::parameters::{ID_IN_QUERY, Parameters};

/// The characters that a URL must encode. `@` and `:` stay readable, because most ids and filters contain them.
const ENCODED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'@').remove(b':');

/// The filter of the default list. A handler has no parent, but people look for it under its instance.
pub(super) const ROOTS: &str = "root:yes handler:no";

/// An entry of the navigation bar.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Section {
    Overview,
    Health,
    Orchestrations,
    Entities,
    Schedules,
    Workers,
    Limits,
    Jobs,
    Cluster,
}

/// A URL without scheme and host.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    path: String,
    pub(super) query: Parameters,
}

impl Link {
    /// Sets a parameter of the query. The empty value removes the parameter.
    pub(crate) fn with(mut self, name: &str, value: impl ToString) -> Link {
        self.query.set(name, value);
        self
    }

    /// Sets a parameter that can occur several times.
    pub(super) fn with_all<'a>(
        self,
        name: &str,
        values: impl IntoIterator<Item = &'a str>,
    ) -> Link {
        let mut link = self.with(name, "");
        link.query.0.extend(values.into_iter().map(|value| (name.to_owned(), value.to_owned())));
        link
    }

    /// Appends a segment to the path.
    pub(crate) fn join(mut self, segment: impl ToString) -> Link {
        self.path = format!("{}/{}", self.path, utf8_percent_encode(&segment.to_string(), ENCODED));
        self
    }

    /// Appends an id to the path, or to the query if a browser or a proxy could change the id in a path.
    pub(crate) fn join_id(self, id: &str) -> Link {
        let is_unsafe = |c: char| c.is_control() || "/\\%;".contains(c);
        match matches!(id, "." | ".." | ID_IN_QUERY) || id.contains(is_unsafe) {
            true => self.join(ID_IN_QUERY).with("id", id),
            false => self.join(id),
        }
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.path)?;
        self.query.0.iter().enumerate().try_for_each(|(index, (name, value))| {
            let separator = if index == 0 { '?' } else { '&' };
            write!(
                f,
                "{separator}{}={}",
                utf8_percent_encode(name, ENCODED),
                utf8_percent_encode(value, ENCODED)
            )
        })
    }
}

impl Render for Link {
    fn render_to(&self, buffer: &mut String) {
        self.to_string().render_to(buffer);
    }
}

/// The URLs of one task hub.
#[derive(Clone, Debug)]
pub(crate) struct Links {
    /// The path of a proxy, usually empty.
    base: String,
    /// Empty on a page that belongs to no task hub.
    pub(super) hub: String,
}

impl Links {
    pub(crate) fn new(base: &str) -> Links {
        Links { base: base.to_owned(), hub: String::new() }
    }

    pub(super) fn of_hub(&self, hub: &str) -> Links {
        Links { base: self.base.clone(), hub: hub.to_owned() }
    }

    /// `path` must begin with a slash and be encoded.
    pub(crate) fn root(&self, path: &str) -> Link {
        Link { path: format!("{}{path}", self.base), query: Parameters::default() }
    }

    pub(super) fn asset(&self, file: &str) -> Link {
        self.root("/assets").join(&*assets::HASH).join(file)
    }

    pub(super) fn overview(&self) -> Link {
        self.root("/hubs").join(&self.hub)
    }

    /// A page or a form of the task hub.
    pub(super) fn page(&self, name: &str) -> Link {
        self.overview().join(name)
    }

    pub(super) fn section(&self, section: Section) -> Link {
        match section {
            Section::Overview => self.overview(),
            Section::Orchestrations => self.list(ROOTS),
            Section::Health => self.page("health"),
            Section::Entities => self.page("entities"),
            Section::Schedules => self.page("schedules"),
            Section::Workers => self.page("workers"),
            Section::Limits => self.page("limits"),
            Section::Jobs => self.page("jobs"),
            Section::Cluster => self.root("/cluster").with("taskhub", &self.hub),
        }
    }

    /// The page of one name.
    pub(super) fn health_of(&self, kind: ItemKind, name: &str) -> Link {
        self.page("health").join(kind.limit_name()).with("name", name)
    }

    /// The page of a schedule that the server runs.
    pub(super) fn schedule(&self, name: &str) -> Link {
        self.section(Section::Schedules).join(name)
    }

    /// The orchestrations that match a filter.
    pub(super) fn list(&self, filter: &str) -> Link {
        self.page("orchestrations").with("q", filter)
    }

    /// The page of an orchestration or an entity.
    pub(super) fn instance(&self, id: &str) -> Link {
        self.page(if entity_name(id).is_some() { "entities" } else { "orchestrations" }).join_id(id)
    }

    /// A whole payload of an orchestration or an entity.
    pub(super) fn payload(&self, id: &str, field: &str) -> Link {
        self.page("payload").with("id", id).with("field", field)
    }
}
