//! `POST /sql`: runs statements with the permissions of the caller. [`vltava_sql::response`] has the format.
//!
//! The status is 200 once the request is understood. The last line says whether its statements have run.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::header;
use axum::middleware::map_response;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use bytes::Bytes;
use hyper::body::Frame;
use tokio::sync::mpsc;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use vltava_base::limits::quotas::HTTP_CLIENT_ID;
use vltava_base::tasks::WorkTime;
use vltava_findings::text;
use vltava_query::{Capacity, FrontEnd};
use vltava_sql::response::{Line, Request};

use super::assets::add_security_headers;
use super::context::{ConsoleState, RequestContext};
use super::error::ApiError;
use crate::http::HttpShutdown;
use crate::http::admission::Turn;
use crate::http::routing::post;

/// How often a response has an empty line, by which each side notices that the other is gone.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn routes(state: ConsoleState, capacity: Capacity) -> Router {
    let routes = Router::new().route("/sql", post(run)).layer(Extension(capacity));
    routes.layer(map_response(add_security_headers)).with_state(state)
}

async fn run(
    cx: RequestContext,
    Extension(capacity): Extension<Capacity>,
    Extension(shutdown): Extension<HttpShutdown>,
    body: Bytes,
) -> Result<Response, ApiError> {
    let request: Request = serde_json::from_slice(&body).map_err(|error| {
        let error = text::excerpt(&error.to_string());
        ApiError::BadRequest(format!(r#"The body must be like {{"sql": "SHOW TOPICS"}}: {error}"#))
    })?;
    let reports = cx.collector.clone().into();
    let front_end = FrontEnd { client_id: HTTP_CLIENT_ID, shutdown: shutdown.0, reports };
    let turn = cx.usage.turn(cx.access(), Turn::Sql).await.map_err(ApiError::OverQuota)?;
    // The session's thread keeps the turn. It charges its own time, because it mostly waits.
    let session = WorkTime::default();
    session.on_end(move |_| drop(turn));
    let lines =
        session.measure(|| vltava_query::start(cx.access().clone(), &capacity, front_end, request));
    let mut heartbeat = interval_at(Instant::now() + HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL);
    heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let body = Body::new(ResponseBody { lines, heartbeat });
    Ok(([(header::CONTENT_TYPE, "application/x-ndjson")], body).into_response())
}

/// One line of JSON for each.
fn encode(lines: &[Line]) -> Bytes {
    let mut buffer = Vec::new();
    for line in lines {
        let start = buffer.len();
        serde_json::to_writer(&mut buffer, line).expect("a line has no maps");
        // The value of a record may have line breaks between its tokens.
        for byte in buffer[start..].iter_mut().filter(|byte| matches!(byte, b'\n' | b'\r')) {
            *byte = b' ';
        }
        buffer.push(b'\n');
    }
    buffer.into()
}

struct ResponseBody {
    lines: mpsc::Receiver<Vec<Line>>,
    heartbeat: Interval,
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let lines = match self.lines.poll_recv(cx) {
            Poll::Pending => self.heartbeat.poll_tick(cx).map(|_| Some(Bytes::from_static(b"\n"))),
            Poll::Ready(lines) => Poll::Ready(lines.as_deref().map(encode)),
        };
        lines.map(|lines| lines.map(|lines| Ok(Frame::data(lines))))
    }
}
