//! The memory of a statement that writes, which grows with its rows and records.
//!
//! **Invariant:** a statement never waits for memory while it uses more than [`SMALL_BYTES_MAX`].

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use vltava_base::resources::{Exhausted, Pool, Reservation, Use};
use vltava_sql::{Span, SqlError, SqlState};

use super::session::{ADMISSION_WAIT, Session, Stop};

/// A statement reserves this much only when it ends, and further memory in steps of this size.
const SMALL_BYTES_MAX: usize = 256 << 10;

/// What a statement has taken from the pool of queries, on behalf of its user. Clones share it.
#[derive(Clone)]
pub(super) struct WriteMemory {
    pool: Pool,
    state: Arc<Mutex<State>>,
}

struct State {
    /// The bytes that the statement can add without a further reservation.
    free: usize,
    /// The sum of `held`.
    reserved: usize,
    held: Vec<Reservation>,
}

impl WriteMemory {
    pub(super) fn new(session: &Session) -> Self {
        let state = State { free: SMALL_BYTES_MAX, reserved: 0, held: Vec::new() };
        Self { pool: session.access().memory(Use::Queries), state: Arc::new(Mutex::new(state)) }
    }

    /// Accounts for further bytes, without waiting.
    pub(super) fn charge(&self, bytes: usize) -> Result<(), SqlError> {
        let mut state = self.state.lock();
        if bytes > state.free {
            let step = SMALL_BYTES_MAX.max(bytes - state.free);
            // The pool does not limit a super user, or anybody in a cluster without logins.
            let per_user = Use::Queries.limits(self.pool.total()).per_user;
            if state.reserved + step > per_user {
                return Err(out_of_memory(Exhausted::User(per_user)));
            }
            state.held.push(self.pool.try_reserve(step).map_err(out_of_memory)?);
            state.reserved += step;
            state.free += step;
        }
        state.free -= bytes;
        Ok(())
    }

    /// Lets the statement use bytes that it has freed, or that another of its reservations covers.
    pub(super) fn credit(&self, bytes: usize) {
        self.state.lock().free += bytes;
    }

    /// Returns reservations for exactly the bytes that the statement keeps until its commit.
    pub(super) fn keep(&self, session: &Session, bytes: usize) -> Result<Vec<Reservation>, Stop> {
        let mut held = std::mem::take(&mut self.state.lock().held);
        let mut missing = bytes;
        for reservation in &mut held {
            reservation.shrink_to(missing);
            missing -= reservation.amount();
        }
        if missing > 0 {
            let wait = if bytes <= SMALL_BYTES_MAX { ADMISSION_WAIT } else { Duration::ZERO };
            let reserved = session.wait(self.pool.reserve(missing, Instant::now() + wait))?;
            held.reserve_exact(1);
            held.push(reserved.map_err(out_of_memory)?);
        }
        Ok(held)
    }
}

fn out_of_memory(exhausted: Exhausted) -> SqlError {
    let message = format!(
        "the rows do not fit into the memory for queries and open transactions: {exhausted} bytes"
    );
    let help = "write fewer rows in each transaction, end other queries, or raise memory.bytes";
    SqlError::new(Span::default(), message, help).with_state(SqlState::OutOfMemory)
}
