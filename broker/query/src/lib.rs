//! Runs the SQL statements of a client with that client's permissions. It knows no network protocol.
//!
//! ```text
//! front end <──lines── session ── statements ─┬─ query ── cursor ──> partitions, here or at their leaders
//!                      its thread and limits  └─ pipelines are changed through `Access`
//! ```

mod capacity;
mod client;
mod cursor;
mod dry_run;
mod existing;
mod loan;
mod locate;
mod lookup;
mod place;
mod query;
mod sample_cache;
mod session;
mod statements;
mod threads;
mod write_memory;
mod writes;

use tokio::sync::{mpsc, watch};
use vltava_access::Access;
use vltava_monitor::collect::Collector;
use vltava_sql::response::{Line, Request};
#[doc(hidden)]
pub use vltava_streams::weighted::planted;

pub use self::capacity::Capacity;
pub use self::client::{Client, Response};
use self::session::Session;
pub use self::statements::fresh::{parse_staleness, parse_time};
pub use self::statements::prepared::{Options, Prepared};
pub use self::writes::{Retries, Writes};

/// What a session needs from the listener that has received its request.
#[derive(Clone)]
pub struct FrontEnd {
    /// The client id whose quotas apply.
    pub client_id: &'static str,
    /// Becomes true when the listener shuts down.
    pub shutdown: watch::Sender<bool>,
    pub reports: PipelineReports,
}

/// The reports on pipelines from all nodes. Statements use no other statistics.
#[derive(Clone)]
pub struct PipelineReports(Collector);

impl From<Collector> for PipelineReports {
    fn from(collector: Collector) -> Self {
        Self(collector)
    }
}

/// Starts the statements of a request on their own thread, with the permissions of `access`.
///
/// Returns the response in chunks of lines. The last line says whether the statements have run. Once
/// the receiver is dropped, the thread ends at its next wait.
pub fn start(
    access: Access,
    capacity: &Capacity,
    front_end: FrontEnd,
    request: Request,
) -> mpsc::Receiver<Vec<Line>> {
    let capacity = capacity.of_caller(&access);
    let (session, lines) = Session::new(access, capacity, front_end);
    session.spawn(move |session| statements::run(session, &request));
    lines
}
