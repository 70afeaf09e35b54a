//! Serves the dashboard: three embedded files, and one dynamic JSON document.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use axum::response::IntoResponse;
use axum::routing::get;
use tokio::net::TcpListener;

use crate::now::Now;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; frame-ancestors 'none'";

/// Serves the page for as long as the program runs, and returns its address.
pub(crate) async fn serve(at: SocketAddr, now: Arc<Now>) -> std::io::Result<SocketAddr> {
    let listener = TcpListener::bind(at).await?;
    let at = listener.local_addr()?;
    let file = |content: &'static str, of: &'static str| {
        let headers = [(CONTENT_TYPE, of), (CONTENT_SECURITY_POLICY, POLICY)];
        get(async move || (headers, content))
    };
    let app = Router::new()
        .route("/", file(include_str!("page/index.html"), "text/html; charset=utf-8"))
        .route("/page.css", file(include_str!("page/page.css"), "text/css"))
        .route("/page.js", file(include_str!("page/page.js"), "text/javascript"))
        .route("/orders/now", get(document))
        .with_state(now);
    tokio::spawn(async move { axum::serve(listener, app).await });
    Ok(at)
}

async fn document(State(now): State<Arc<Now>>) -> impl IntoResponse {
    ([(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store")], now.to_json())
}
