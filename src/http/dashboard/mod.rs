//! The dashboard. The server renders every page as HTML, so each page works without JavaScript.
//!
//! - [`page`]: the steps that every request passes, including live updates;
//! - [`pages`]: one file for each page; [`forms`]: the pages that change something;
//! - [`parts`]: pieces that several pages use, such as the frame, times and charts;
//! - [`links`]: all URLs; [`login`]: login and logout; [`assets`]: style and script.

mod assets;
mod forms;
mod links;
mod login;
mod page;
mod pages;
mod parts;

use std::sync::Arc;

use axum::Router;
use axum::routing::{MethodFilter, get, post};

use super::HttpState;

use links::Section;
pub(crate) use links::{Link, Links};
use page::{hub_route, route};

/// Beginning of the dashboard URLs of Microsoft's emulator. Tools such as Aspire create links of this form.
const EMULATOR: &str = "/subscriptions/{subscription}/schedulers/{scheduler}/taskhubs/{taskhub}";

pub(crate) fn router() -> Router<Arc<HttpState>> {
    use Section::{
        Cluster, Entities, Health, Jobs, Limits, Orchestrations, Overview, Schedules, Workers,
    };
    let (read, submit) = (MethodFilter::GET, MethodFilter::GET.or(MethodFilter::POST));
    Router::new()
        .route("/", route(read, None, pages::hubs::landing))
        .route("/hubs", route(read, None, pages::hubs::list))
        .route("/hubs/{hub}", hub_route(Overview, pages::overview::show))
        .route("/hubs/{hub}/health", hub_route(Health, pages::health::show))
        .route("/hubs/{hub}/health/{kind}", hub_route(Health, pages::health::name::show))
        .route("/hubs/{hub}/search", hub_route(Orchestrations, pages::list::search))
        .route("/hubs/{hub}/orchestrations", hub_route(Orchestrations, pages::list::show))
        .route("/hubs/{hub}/orchestrations/{id}", hub_route(Orchestrations, pages::instance::show))
        .route("/hubs/{hub}/export", hub_route(Orchestrations, pages::list::export))
        .route("/hubs/{hub}/payload", hub_route(Orchestrations, pages::payload::show))
        .route("/hubs/{hub}/entities", hub_route(Entities, pages::entities::list))
        .route("/hubs/{hub}/entities/{id}", hub_route(Entities, pages::entities::show))
        .route("/hubs/{hub}/schedules", hub_route(Schedules, pages::schedules::list))
        .route(
            "/hubs/{hub}/schedules/{schedule}",
            hub_route(Schedules, pages::server_schedules::show),
        )
        .route("/hubs/{hub}/workers", hub_route(Workers, pages::workers::show))
        .route("/hubs/{hub}/limits", hub_route(Limits, pages::limits::show))
        .route("/hubs/{hub}/jobs", hub_route(Jobs, pages::jobs::list))
        .route("/hubs/{hub}/jobs/{job}", hub_route(Jobs, pages::jobs::show))
        .route("/hubs/{hub}/{form}", route(submit, None, forms::handle))
        .route("/forms/{form}", route(submit, None, forms::handle))
        .route("/cluster", route(read, Some(Cluster), pages::cluster::show))
        .route("/api", route(read, None, pages::reference::show))
        .route(EMULATOR, route(read, None, pages::hubs::from_emulator))
        .route(&format!("{EMULATOR}/"), route(read, None, pages::hubs::from_emulator))
        .route(&format!("{EMULATOR}/{{section}}"), route(read, None, pages::hubs::from_emulator))
        .route(
            &format!("{EMULATOR}/{{section}}/{{*id}}"),
            route(read, None, pages::hubs::from_emulator),
        )
        .route("/login", get(login::show).post(login::with_token))
        .route("/login/oidc", get(login::begin_oidc))
        .route("/login/callback", get(login::finish_oidc))
        .route("/logout", post(login::logout))
        .route("/assets/{hash}/{file}", get(assets::serve))
        .fallback(route(submit, None, pages::hubs::unknown_path))
}
