//! The style, the script and the icon. They are part of the binary, so the dashboard needs no internet access.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::LazyLock;

use axum::extract::Path;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};

/// Name, content type and content of each file.
const FILES: [(&str, &str, &str); 3] = [
    ("style.css", "text/css; charset=utf-8", include_str!("style.css")),
    ("app.js", "text/javascript; charset=utf-8", include_str!("app.js")),
    ("icon.svg", "image/svg+xml", include_str!("icon.svg")),
];

/// Hash of all files. Their URLs contain it, so a browser can keep them forever.
pub(super) static HASH: LazyLock<String> = LazyLock::new(|| {
    format!("{:x}", BuildHasherDefault::<DefaultHasher>::default().hash_one(FILES))
});

pub(super) async fn serve(Path((hash, file)): Path<(String, String)>) -> Response {
    let Some((_, content_type, content)) = FILES.into_iter().find(|(name, ..)| *name == file)
    else {
        return StatusCode::NOT_FOUND.into_response();
    };
    // During an upgrade, a page from a node of another version requests another hash.
    let caching = if hash == *HASH { "public, max-age=31536000, immutable" } else { "no-store" };
    ([(header::CONTENT_TYPE, content_type), (header::CACHE_CONTROL, caching)], content)
        .into_response()
}
