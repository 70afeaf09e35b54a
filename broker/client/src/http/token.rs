//! Gets the bearer token for a login, from a file or from an identity provider.

use std::io::{ErrorKind, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hyper::{Request, header};
use serde_json::Value;
use tokio::time::Instant;

use super::{HttpResponse, send_once};
use crate::security::token::{Next, Provider, TokenLogin, TokenSource, checked, parse_response};
use crate::{ClientError, waiting};

/// How much of a file is read. A longer one is no token.
const FILE_BYTES_MAX: u64 = 64 << 10;
/// How much of a provider's error is shown.
const ERROR_CHARS_MAX: usize = 300;

/// A token that is valid, as far as the client knows. A provider is asked only when the last one is due.
pub(crate) async fn token(login: &TokenLogin, limit: Duration) -> Result<Arc<str>, ClientError> {
    let provider = match &login.source {
        TokenSource::File(path) => return read(path),
        TokenSource::Provider(provider) => provider,
    };
    let next = provider.cache.lock().next(Instant::now());
    match next {
        Next::Use(token) => Ok(token),
        Next::Fetch => fetch(provider, limit).await,
        Next::Refresh(old, short) => {
            Ok(fetch(provider, limit.min(short)).await.unwrap_or_else(|error| {
                waiting::report(&format!("{error}; using the old token until it expires"));
                old
            }))
        }
    }
}

fn read(path: &Path) -> Result<Arc<str>, ClientError> {
    let mut text = String::new();
    let file = std::fs::OpenOptions::new().read(true).open(path);
    let read = file.and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text));
    read.map_err(|error| error.to_string()).and_then(|_| checked(&text)).map_err(|reason| {
        ClientError::Token { from: path.display().to_string(), reason, is_transient: false }
    })
}

async fn fetch(provider: &Provider, limit: Duration) -> Result<Arc<str>, ClientError> {
    let Provider { url, tls, authorization, form, cache } = provider;
    let failed =
        |reason, is_transient| ClientError::Token { from: url.clone(), reason, is_transient };
    let asked = Instant::now();
    let head = Request::builder()
        .method("POST")
        .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
        .header(header::ACCEPT, "application/json");
    let request = async {
        send_once(head, url, form, Some(authorization), limit, Some(tls)).await?.finish().await
    };
    // Boxed, or every request of the client would have room for this rare one.
    let response = Box::pin(request).await;
    let response = response.map_err(|error| match &error {
        // The handshake has failed.
        ClientError::Connect { error: cause, .. } if cause.kind() == ErrorKind::InvalidData => {
            let hint = "the ssl.* settings for the provider are options in sasl.jaas.config";
            failed(format!("{error}; {hint}"), false)
        }
        _ => failed(error.to_string(), error.is_transient()),
    })?;
    if response.status != 200 {
        return Err(failed(rejection(&response), matches!(response.status, 429 | 500..)));
    }
    let (token, lifetime) = parse_response(&response.body).map_err(|it| failed(it, false))?;
    cache.lock().store(token.clone(), lifetime, asked);
    Ok(token)
}

/// The status and the error of a provider (RFC 6749, 5.2).
fn rejection(response: &HttpResponse) -> String {
    let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let mut text = format!("status {}", response.status);
    for part in ["error", "error_description"].iter().filter_map(|key| body[key].as_str()) {
        text.push_str(": ");
        text.extend(part.chars().filter(|it| !it.is_control()).take(ERROR_CHARS_MAX));
    }
    text
}
