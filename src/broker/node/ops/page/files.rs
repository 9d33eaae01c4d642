//! Serves the static files of the dashboard. They are part of the binary, and need no build step.

use axum::Router;
use axum::http::header;
use axum::routing::get;

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Path, content type and content of each file.
const FILES: [(&str, &str, &str); 16] = [
    ("/", "text/html; charset=utf-8", include_str!("web/index.html")),
    ("/page/icon.svg", "image/svg+xml", include_str!("web/icon.svg")),
    ("/page/style.css", "text/css; charset=utf-8", include_str!("web/style.css")),
    ("/page/attention.js", SCRIPT, include_str!("web/attention.js")),
    ("/page/broker.js", SCRIPT, include_str!("web/broker.js")),
    ("/page/chart.js", SCRIPT, include_str!("web/chart.js")),
    ("/page/dom.js", SCRIPT, include_str!("web/dom.js")),
    ("/page/format.js", SCRIPT, include_str!("web/format.js")),
    ("/page/layout.js", SCRIPT, include_str!("web/layout.js")),
    ("/page/main.js", SCRIPT, include_str!("web/main.js")),
    ("/page/map.js", SCRIPT, include_str!("web/map.js")),
    ("/page/picture.js", SCRIPT, include_str!("web/picture.js")),
    ("/page/shares.js", SCRIPT, include_str!("web/shares.js")),
    ("/page/table.js", SCRIPT, include_str!("web/table.js")),
    ("/page/trace.js", SCRIPT, include_str!("web/trace.js")),
    ("/page/views.js", SCRIPT, include_str!("web/views.js")),
];

pub(super) fn router<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let mut router = Router::new();
    for (path, kind, content) in FILES {
        router = router.route(path, get(move || async move { ([(header::CONTENT_TYPE, kind)], content) }));
    }
    router
}
