//! The steps that every request for a page passes: login, live updates, errors, and the frame around the content.
//!
//! **Live updates.** A page contains the version of its data. While the page is visible, the script requests the page
//! again with this version. If the version is still current, the answer is empty and the node reads no list.

use std::sync::Arc;
use std::time::Instant;

use axum::extract::{Request, State};
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{MethodFilter, MethodRouter, on};
use durahub_api::Call;
use durahub_api::model::{HubView, Time, allow_stale_reads};
use durahub_base::input::shell::Syntax;
use durahub_base::input::time::TimeReader;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use jiff::tz::TimeZone;
use maud::Markup;
use tonic::{Code, Status};

use super::links::{Link, Links, Section};
use super::login;
use super::parts::{attention, frame};
use crate::caller::Caller;
use crate::parameters::Parameters;
use crate::protection::text_of;
use crate::rest::{Problem, ProblemType};
use crate::{HttpState, cookies};

/// The script sends the version of its page in this header.
const KNOWN_VERSION: &str = "durahub-version";

/// While a user has chosen local times, the script stores the name of the zone in this cookie.
const ZONE_COOKIE: &str = "durahub-zone";

/// A request for a page.
pub(crate) struct Page {
    pub(super) caller: Caller,
    pub(super) links: Links,
    pub(super) section: Option<Section>,
    pub(super) path: Parameters,
    pub(super) query: Parameters,
    /// The fields of a submitted form.
    pub(super) form: Option<Parameters>,
    /// The header `Host`.
    pub(super) host: String,
    /// Reads typed times in the zone in which the page shows times.
    pub(super) times: TimeReader,
    /// The syntax of shown commands. They run on the machine of the browser.
    pub(super) shell: Syntax,
    here: Link,
}

impl Page {
    /// The URL of this page.
    pub(super) fn here(&self) -> Link {
        self.here.clone()
    }

    /// Whether the user may make a call in the task hub of this page.
    pub(super) fn may(&self, call: Call) -> bool {
        self.caller.may(call, &self.links.hub)
    }

    /// Opens the task hub of the path for a read.
    pub(super) async fn hub(&self) -> Result<HubView, Status> {
        self.caller.open(Call::ViewTaskHub, self.path.get("hub")).await
    }

    /// Returns a page that the script keeps up to date.
    pub(super) fn live(&self, title: &str, body: Markup) -> PageResult {
        Ok(Content { refresh: Some(self.here()), ..Content::new(title, body) }.into())
    }

    /// The address under which the user can probably reach the gRPC port.
    pub(super) fn grpc_endpoint(&self) -> String {
        let settings = &self.caller.port.settings;
        let host = self.host.parse::<axum::http::uri::Authority>();
        let scheme = if settings.grpc_has_tls { "https" } else { "http" };
        format!(
            "{scheme}://{}:{}",
            host.as_ref().map_or("localhost", |it| it.host()),
            settings.grpc_port
        )
    }

    /// Returns the version of the data that this page shows. Empty if the node cannot know the version.
    fn data_version(&self) -> String {
        let hub = self.links.hub.as_str();
        let instance = if self.section == Some(Section::Orchestrations) {
            self.path.optional("id")
        } else {
            None
        };
        let version = self
            .may(Call::ViewTaskHub)
            .then(|| self.caller.backend.api.data_version(instance.map(|id| (hub, id))));
        version.flatten().map(|version| format!("{version:x}")).unwrap_or_default()
    }
}

/// The part of a page below the navigation bar.
pub(crate) struct Content {
    pub(super) title: String,
    pub(super) body: Markup,
    pub(super) status: StatusCode,
    /// The URL from which the script updates the page. `None` for a page that does not change.
    pub(super) refresh: Option<Link>,
}

impl Content {
    pub(super) fn new(title: &str, body: Markup) -> Content {
        Content { title: title.to_owned(), body, status: StatusCode::OK, refresh: None }
    }
}

/// The answer of a page's handler.
pub(crate) enum Reply {
    Content(Content),
    /// A response without the frame: a redirect or a download.
    Raw(Response),
}

impl From<Content> for Reply {
    fn from(content: Content) -> Reply {
        Reply::Content(content)
    }
}

pub(crate) type PageResult = Result<Reply, Status>;

pub(super) fn redirect(link: &Link) -> PageResult {
    Ok(Reply::Raw((StatusCode::FOUND, [(header::LOCATION, link.to_string())]).into_response()))
}

/// Creates the route of a page.
pub(super) fn route<F>(
    methods: MethodFilter,
    section: Option<Section>,
    handler: impl Fn(Arc<Page>) -> F + Send + Sync + 'static,
) -> MethodRouter<Arc<HttpState>>
where
    F: Future<Output = PageResult> + Send + 'static,
{
    let handler: Handler = Arc::new(move |page| handler(page).boxed());
    on(methods, move |State(port), request| serve(port, request, section, handler).boxed())
}

/// Creates the route of a page that shows a task hub.
pub(super) fn hub_route<F>(
    section: Section,
    handler: fn(Arc<Page>, HubView) -> F,
) -> MethodRouter<Arc<HttpState>>
where
    F: Future<Output = PageResult> + Send + 'static,
{
    route(MethodFilter::GET, Some(section), move |page| async move {
        let hub = page.caller.open(Call::ViewTaskHub, &page.links.hub).await?;
        handler(page, hub).await
    })
}

type Handler = Arc<dyn Fn(Arc<Page>) -> BoxFuture<'static, PageResult> + Send + Sync>;

async fn serve(
    port: Arc<HttpState>,
    request: Request,
    section: Option<Section>,
    handler: Handler,
) -> Response {
    let (began, known_version) = (Instant::now(), request.headers().get(KNOWN_VERSION).cloned());
    let page = match read_request(&port, request, section).await {
        Ok(page) => Arc::new(page),
        Err(response) => return *response,
    };
    // The version comes before the data. So a change during the reads causes another update.
    let version = page.data_version();
    if !version.is_empty() && known_version.is_some_and(|known| known == version) {
        return StatusCode::NO_CONTENT.into_response();
    }
    let (reply, stale) = match page.form {
        Some(_) => (handler(page.clone()).await, Default::default()),
        None => allow_stale_reads(handler(page.clone())).await,
    };
    let content = match reply {
        Ok(Reply::Raw(response)) => return response,
        Ok(Reply::Content(content)) => content,
        Err(status) => {
            let kind = ProblemType::of(&status);
            // The cause can disappear, for example when the missing instance is created.
            let can_disappear = section.is_some() && status.code() != Code::PermissionDenied;
            let refresh = can_disappear.then(|| page.here());
            Content {
                status: kind.status,
                refresh,
                ..Content::new(kind.title, frame::error(&page, &status))
            }
        }
    };
    let stale: Vec<_> = stale.into_iter().map(|group| group.0).collect();
    let (attention, _) = allow_stale_reads(attention::lines(&page, &stale).boxed()).await;
    frame::render(&page, &content, &attention, &version, began.elapsed())
}

/// Identifies the user and reads the parameters. The error is the response for a request that cannot get its page.
async fn read_request(
    port: &Arc<HttpState>,
    request: Request,
    section: Option<Section>,
) -> Result<Page, Box<Response>> {
    let problem = |status| Box::new(Problem(status).into_response());
    let (mut head, body) = request.into_parts();
    let (path, query) = Parameters::of(&mut head).await.map_err(problem)?;
    let links = port.links();
    // A path that begins with two slashes would be a link to another host.
    let mut here = links.root(&format!("/{}", head.uri.path().trim_start_matches(['/', '\\'])));
    here.query = query.clone();
    let here = here.with("done", "");
    let caller = Caller::identify(port, &head).await.map_err(|status| match status.code() {
        Code::Unauthenticated => login::required(port, &head, &here, &status),
        _ => frame::starting(port),
    })?;
    let form = match head.method {
        Method::POST => Some(Parameters::decode(&caller.read_body(body).await.map_err(problem)?)),
        _ => None,
    };
    let links = match path.optional("hub").or_else(|| query.optional("taskhub")) {
        Some(hub) => links.of_hub(hub),
        None => match caller.hubs().as_slice() {
            [only] => links.of_hub(&only.name),
            _ => links,
        },
    };
    let host = text_of(&head.headers, header::HOST).unwrap_or("localhost").to_owned();
    let zone = cookies::get(&head.headers, ZONE_COOKIE).and_then(|name| TimeZone::get(&name).ok());
    let times = TimeReader {
        now: Time::now().0,
        zone: zone.filter(|it| !it.is_unknown()).unwrap_or(TimeZone::UTC),
    };
    let browser = text_of(&head.headers, header::USER_AGENT).unwrap_or_default();
    let shell = if browser.contains("Windows") { Syntax::PowerShell } else { Syntax::Posix };
    Ok(Page { caller, links, section, path, query, form, host, times, shell, here })
}
