//! Runs the SQL statements of a client with that client's permissions. It knows no network protocol.
//!
//! ```text
//! front end <──lines── session ── statements ─┬─ query ── cursor ──> partitions, here or at their leaders
//!                      its thread and limits  └─ pipelines are changed through `Access`
//! ```

mod capacity;
mod cursor;
mod dry_run;
mod query;
mod session;
mod statements;

use bytes::Bytes;
use tokio::sync::{mpsc, watch};
use vltava_monitor::collect::Collector;
use vltava_node::tasks::spawn_blocking;
use vltava_sql::answer::{Line, Request};

pub use self::capacity::Capacity;
use self::session::Session;

/// What a session needs from the listener that has received its request.
#[derive(Debug)]
pub struct FrontEnd {
    /// The client id whose quotas apply.
    pub client_id: &'static str,
    /// Appends a line of the response to a buffer, in the listener's format.
    pub encode: fn(&Line, &mut Vec<u8>),
    /// Becomes true when the listener shuts down.
    pub shutdown: watch::Sender<bool>,
}

/// Starts the statements of a request on their own thread, with the permissions of the collector's caller.
///
/// Returns the response in chunks of whole lines. The last line says whether the statements have run. Once
/// the receiver is dropped, the thread ends at its next wait.
pub fn start(
    collector: Collector,
    capacity: &Capacity,
    front_end: FrontEnd,
    request: Request,
) -> mpsc::Receiver<Bytes> {
    let (sender, lines) = mpsc::channel(1);
    let session = Session::new(collector, capacity, front_end, sender);
    drop(spawn_blocking(move || {
        session.serve(|session| statements::run(session, &request));
        vltava_sql::free_thread_buffers();
    }));
    lines
}
