//! Sends a request to `POST /sql`, and reads the lines of the response as they arrive.

use std::time::Duration;

use vltava_client::waiting::Wait;
use vltava_sql::SqlError;
use vltava_sql::response::{Confirmation, Line, Request};

use crate::CommandError;
use crate::admin::post_streaming;

/// How long the broker may be silent. While a statement runs, it sends an empty line every second.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How a response ends.
pub(super) enum Ending {
    Done,
    Failed(SqlError),
    /// A statement would make these changes to a pipeline.
    Unconfirmed(Vec<String>, Confirmation),
}

/// Passes all lines but the last to `receive`. Fails if the response is cut off.
pub(super) async fn read(
    admin: &str,
    request: &Request,
    receive: &mut dyn FnMut(Line) -> Result<(), CommandError>,
) -> Result<Ending, CommandError> {
    let json = serde_json::to_string(request).expect("a request has no maps");
    let mut response = post_streaming(admin, "/sql", &json, TIMEOUT).await?;
    let mut wait = Wait::begin();
    let mut is_following = false;
    while let Some(line) = response.line().await? {
        if line.is_empty() {
            if !is_following {
                wait.note(&"the statement is running");
            }
            continue;
        }
        let line = serde_json::from_slice(&line).map_err(|error| {
            CommandError::Failed(format!("{admin}: cannot read the response: {error}"))
        })?;
        is_following |= matches!(line, Line::Following {});
        match line {
            Line::End {} => return Ok(Ending::Done),
            Line::Error(error) => return Ok(Ending::Failed(error)),
            Line::Confirm { changes, confirmed } => {
                return Ok(Ending::Unconfirmed(changes, confirmed));
            }
            line => receive(line)?,
        }
    }
    Err(CommandError::Failed(format!(
        "{admin}: the connection was closed before the response was complete"
    )))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn response_without_its_last_line_is_an_error() {
        let message = "{\"message\":\"a\"}\n\n";
        for (rest, is_complete) in [("{\"end\":{}}\n", true), ("{\"end\":{", false), ("", false)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let admin = listener.local_addr().unwrap().to_string();
            let server = async {
                let (mut socket, _) = listener.accept().await.unwrap();
                socket.read_u8().await.unwrap();
                let response = format!("HTTP/1.0 200 OK\r\n\r\n{message}{rest}");
                socket.write_all(response.as_bytes()).await.unwrap();
                socket.shutdown().await.unwrap();
                socket.read_to_end(&mut Vec::new()).await.unwrap();
            };
            let request = Request::default();
            let mut lines = 0;
            let mut count = |_| {
                lines += 1;
                Ok(())
            };
            let ((), ending) = tokio::join!(server, read(&admin, &request, &mut count));
            assert_eq!((ending.is_ok(), lines), (is_complete, 1), "{rest}");
        }
    }
}
