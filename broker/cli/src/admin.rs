//! Requests to the admin listener of a broker, with the login of this command.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use vltava_client::ClientError;
use vltava_client::http::{self, HttpResponse, StreamingResponse};

use super::{CommandError, output, security};

pub use vltava_client::http::percent_encoded;

pub(crate) mod locate;

const UNKNOWN_PATH: &str =
    "this is not the admin listener of a Vltava broker, or its release is older than this command";

pub async fn get(address: &str, path: &str, limit: Duration) -> Result<HttpResponse, ClientError> {
    http::get(address, path, limit, security()).await
}

pub async fn post(address: &str, path: &str, limit: Duration) -> Result<HttpResponse, ClientError> {
    http::post(address, path, limit, security()).await
}

pub async fn post_json(
    address: &str,
    path: &str,
    body: &impl Serialize,
    limit: Duration,
) -> Result<HttpResponse, ClientError> {
    http::post_streaming(address, path, &output::json_text(body), limit, security())
        .await?
        .finish()
        .await
}

/// Posts JSON, for a response that is read line by line. `limit` applies to each line.
pub async fn post_streaming(
    address: &str,
    path: &str,
    json: &str,
    limit: Duration,
) -> Result<StreamingResponse, CommandError> {
    let response = http::post_streaming(address, path, json, limit, security()).await?;
    if response.status == 200 {
        return Ok(response);
    }
    Err(error_of(address, &response.finish().await?))
}

/// Parses the JSON of a response. If it is an error, returns the message in it.
pub fn read<T: DeserializeOwned>(
    address: &str,
    response: &HttpResponse,
) -> Result<T, CommandError> {
    if response.status == 200
        && let Ok(value) = serde_json::from_slice(&response.body)
    {
        return Ok(value);
    }
    Err(error_of(address, response))
}

/// Like [`read`], for a command that retries. The inner error means that the node is down, starting or busy.
pub fn read_unless_down<T: DeserializeOwned>(
    address: &str,
    response: Result<HttpResponse, ClientError>,
) -> Result<Result<T, CommandError>, CommandError> {
    match response {
        Err(error) if error.is_transient() => Ok(Err(error.into())),
        Ok(response) if [429, 503].contains(&response.status) => {
            Ok(Err(error_of(address, &response)))
        }
        response => read(address, &response?).map(Ok),
    }
}

/// The body of an error response.
#[derive(Deserialize)]
struct ErrorBody {
    error: Option<String>,
}

/// The error that a response reports.
pub fn error_of(address: &str, response: &HttpResponse) -> CommandError {
    let message = match serde_json::from_slice::<ErrorBody>(&response.body) {
        Ok(body) => body.error,
        // The login check and the limits of the listener respond in plain text.
        Err(_) if [401, 403, 408, 413, 429, 503].contains(&response.status) => {
            String::from_utf8(response.body.clone()).ok()
        }
        Err(_) if [404, 405].contains(&response.status) => Some(UNKNOWN_PATH.to_owned()),
        Err(_) => None,
    };
    let message = message.as_deref().unwrap_or("this is not the admin listener of a Vltava broker");
    CommandError::Failed(format!("{address}: {}", message.trim_end()))
}
