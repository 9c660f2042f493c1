//! Serves the page and its assets, which are compiled into the program.

use crate::problem::{Kind, Problem};
use axum::extract::Path;
use axum::http::header;
use axum::response::{IntoResponse, Response};

const FILES: [(&str, &str, &str); 5] = [
    (
        "chart.js",
        "text/javascript; charset=utf-8",
        include_str!("../../assets/chart.js"),
    ),
    ("icon.svg", "image/svg+xml", include_str!("../../assets/icon.svg")),
    (
        "page.html",
        "text/html; charset=utf-8",
        include_str!("../../assets/page.html"),
    ),
    (
        "sale.js",
        "text/javascript; charset=utf-8",
        include_str!("../../assets/sale.js"),
    ),
    (
        "style.css",
        "text/css; charset=utf-8",
        include_str!("../../assets/style.css"),
    ),
];

/// Serves the page.
pub(crate) async fn page() -> Response {
    file("page.html")
}

/// Serves a script, style sheet or icon.
pub(crate) async fn asset(Path(name): Path<String>) -> Response {
    file(&name)
}

fn file(name: &str) -> Response {
    match FILES.iter().find(|(known, ..)| *known == name) {
        // `no-cache` keeps browsers from using an old script with a new version of the program.
        Some((_, kind, text)) => (
            [(header::CONTENT_TYPE, *kind), (header::CACHE_CONTROL, "no-cache")],
            *text,
        )
            .into_response(),
        None => Problem::new(Kind::NotFound, "the page has no such file").into_response(),
    }
}
