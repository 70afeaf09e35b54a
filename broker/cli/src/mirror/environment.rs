//! Everything through which the mirror reaches the outside: clients, the wall clock and the terminal. Unit
//! tests replace this module with a model of both clusters (`tests/environment.rs`).

use std::time::Duration;

pub(super) use vltava_client::Client;
use vltava_client::ClientError;
use vltava_client::security::ClientSecurity;
use vltava_node::clock::Clock;

use crate::ClientArgs;
pub(super) use crate::output::{line, warn};

pub(super) async fn connect_this(args: &ClientArgs) -> Result<Client, ClientError> {
    args.connect().await
}

pub(super) async fn connect_other(
    bootstrap: &str,
    timeout: Duration,
    security: &ClientSecurity,
) -> Result<Client, ClientError> {
    Client::connect_with(bootstrap, timeout, security.clone()).await
}

/// Unlike a monotonic clock, it also advances while the machine is suspended.
pub(super) fn now_ms() -> i64 {
    Clock::default().now().0
}
