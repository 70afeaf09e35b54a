//! `COPY TO STDOUT` and `COPY FROM STDIN`.
//!
//! **Invariant:** like `INSERT`, `COPY FROM` adds all its rows to the transaction, or none.

use std::sync::Arc;

use pgwire::messages::copy::{CopyDone, CopyInResponse, CopyOutResponse};
use vltava_base::resources::Reservation;
use vltava_query::Prepared;
use vltava_sql::ast::{CopyFormat, CopyOptions, Insert};
use vltava_sql::write::MEMORY_MAX;
use vltava_sql::{SqlError, SqlState};

use super::portal::Portal;
use super::statement::{Command, Parsed};
use super::{Session, Stop, error, sleep_until, wait};
use crate::messages::{HEADER_BYTES, violation};
use crate::values::CopyWriter;

/// The data of `COPY FROM` takes its memory in steps of at least this size.
const STEP_BYTES: usize = 64 << 10;

/// The data of a `COPY FROM` so far.
#[derive(Default)]
struct Received {
    data: Vec<u8>,
    /// For the capacity of `data`.
    memory: Vec<Reservation>,
}

impl Session {
    /// Sends all rows of a query, and returns their number.
    pub(super) async fn copy_to(
        &mut self,
        query: &Arc<Prepared>,
        options: &CopyOptions,
        statement: &mut Portal,
    ) -> Result<u64, Stop> {
        let columns = query.columns.as_deref().expect("COPY is prepared with its query");
        let mut writer = CopyWriter::new(options, columns)?;
        let parsed = Parsed::new(&statement.parsed.text, Command::Sql(Arc::clone(query)), &[], &[]);
        let mut portal = Portal::new(Arc::new(parsed), statement.take_arguments()?, Vec::new());
        let is_binary = options.format == CopyFormat::Binary;
        let formats = vec![i16::from(is_binary); columns.len()];
        let count = columns.len() as i16;
        self.connection.send(&CopyOutResponse::new(is_binary.into(), count, formats.clone()));
        if let Some(header) = writer.header(columns) {
            self.connection.send(&header);
        }
        portal.copy = Some(Box::new(writer));
        let sent = self.send_rows(&mut portal, &formats, u64::MAX, None).await?;
        if let Some(trailer) = portal.copy.and_then(|writer| writer.trailer()) {
            self.connection.send(&trailer);
        }
        self.connection.send(&CopyDone::new());
        Ok(sent)
    }

    /// Receives all data, adds its rows to the transaction, and returns their number.
    pub(super) async fn copy_from(
        &mut self,
        insert: &Insert,
        portal: &mut Portal,
    ) -> Result<u64, Stop> {
        self.check_writable()?;
        portal.take_arguments()?;
        let work = Box::pin(self.client.check_copy(insert));
        let count = wait(&mut self.connection, self.deadline, work).await??;
        self.connection.send(&CopyInResponse::new(0, count as i16, vec![0; count]));
        let Received { data, memory } = self.receive_data().await?;
        let (writes, mut warnings) = (&mut self.transaction.writes, Vec::new());
        let work = Box::pin(self.client.stage_copy(insert, (data, memory), writes, &mut warnings));
        let rows = wait(&mut self.connection, self.deadline, work).await;
        for warning in warnings {
            self.warn(&warning);
        }
        Ok(rows??)
    }

    /// After an error, the connection ignores the rest of the data.
    async fn receive_data(&mut self) -> Result<Received, Stop> {
        let mut received = Received::default();
        loop {
            let frame = self.connection.read_copy(sleep_until(self.deadline)).await?;
            let body = &frame[HEADER_BYTES..];
            match frame[0] {
                b'd' => self.append(&mut received, body)?,
                b'c' => return Ok(received),
                b'f' => {
                    let reason = String::from_utf8_lossy(body.strip_suffix(&[0]).unwrap_or(body));
                    let message = format!("the client has canceled COPY: {reason}");
                    return Err(error(SqlState::QueryCanceled, message, "").into());
                }
                // A driver sends these after each Execute, before it knows that the statement is a COPY.
                b'H' | b'S' => {}
                b'X' => return Err(Stop::Closed),
                kind => {
                    let error = violation(format!("a message of type {kind} has interrupted COPY"));
                    return Err(self.connection.fail(&error).await.into());
                }
            }
        }
    }

    fn append(
        &self,
        Received { data, memory }: &mut Received,
        more: &[u8],
    ) -> Result<(), SqlError> {
        const HELP: &str = "divide the data into smaller parts, for example with `split -l 10000`, and \
            copy each part in its own transaction";
        let length = data.len() + more.len();
        if length > MEMORY_MAX {
            let message = format!("a transaction can write at most {} MiB", MEMORY_MAX >> 20);
            return Err(error(SqlState::ProgramLimitExceeded, message, HELP));
        }
        if length > data.capacity() {
            let capacity = length.max(data.capacity() + STEP_BYTES.max(data.capacity() / 4));
            let held =
                self.memory.try_reserve(capacity - data.capacity()).map_err(|exhausted| {
                    let message =
                        format!("there is no memory for the data of COPY: {exhausted} bytes");
                    error(SqlState::OutOfMemory, message, HELP)
                })?;
            memory.push(held);
            data.reserve_exact(capacity - data.len());
        }
        data.extend_from_slice(more);
        Ok(())
    }
}
