//! The console's page and its static files, compiled into the executable.

use axum::http::header;
use axum::response::{IntoResponse, Response};

const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";

const FILES: [(&str, &str, &str); 9] = [
    ("api.js", SCRIPT, include_str!("../../assets/api.js")),
    ("console.js", SCRIPT, include_str!("../../assets/console.js")),
    ("console.css", STYLE, include_str!("../../assets/console.css")),
    ("dom.js", SCRIPT, include_str!("../../assets/dom.js")),
    ("icon.svg", "image/svg+xml", include_str!("../../assets/icon.svg")),
    (
        "page.html",
        "text/html; charset=utf-8",
        include_str!("../../assets/page.html"),
    ),
    ("paper.css", STYLE, include_str!("../../assets/paper.css")),
    ("unlock.js", SCRIPT, include_str!("../../assets/unlock.js")),
    ("words.js", SCRIPT, include_str!("../../assets/words.js")),
];

/// The static file at a URL path, if there is one.
pub(super) fn file(path: &str) -> Option<Response> {
    let name = if path == "/" {
        "page.html"
    } else {
        path.strip_prefix("/assets/")?
    };
    let (_, content_type, content) = FILES.into_iter().find(|(known, ..)| *known == name)?;

    // `no-cache` keeps browsers from running an old script against a new version of the console.
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CACHE_CONTROL, "no-cache"),
    ];
    Some((headers, content).into_response())
}
