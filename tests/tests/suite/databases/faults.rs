//! A sink whose connections fail now and then, in each way that one can fail.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_streams::log_access::Position;
use vltava_streams::{RawRecord, Sink, SinkConnection, SinkError, SinkSource};

/// What becomes of transactions.
pub(crate) struct Faults {
    /// Draws it, until all is to go well.
    random: Mutex<Option<ChaCha8Rng>>,
    /// Writers that stand still in an open transaction.
    hanging: Mutex<Vec<Box<dyn SinkConnection>>>,
}

pub(crate) struct Faulty<S> {
    pub(crate) sink: S,
    pub(crate) faults: Arc<Faults>,
}

struct Connection {
    inner: Option<Box<dyn SinkConnection>>,
    faults: Arc<Faults>,
}

impl Faults {
    pub(crate) fn new(seed: u64) -> Arc<Self> {
        let random = Mutex::new(Some(ChaCha8Rng::seed_from_u64(seed)));
        Arc::new(Self { random, hanging: Mutex::default() })
    }

    /// From now on all goes well.
    pub(crate) fn end(&self) {
        self.random.lock().take();
        self.hanging.lock().clear();
    }

    fn draw(&self) -> u32 {
        self.random.lock().as_mut().map_or(u32::MAX, |random| random.random_range(0..12))
    }
}

impl<S: Sink> Sink for Faulty<S> {
    fn connect(&self, source: &SinkSource<'_>) -> Result<Box<dyn SinkConnection>, SinkError> {
        let inner = Some(self.sink.connect(source)?);
        Ok(Box::new(Connection { inner, faults: self.faults.clone() }))
    }

    fn conflict_wait(&self) -> Duration {
        self.sink.conflict_wait()
    }
}

impl SinkConnection for Connection {
    fn begin(&mut self) -> Result<Position, SinkError> {
        self.inner.as_mut().expect("it has not failed").begin()
    }

    fn commit(&mut self, changes: &[RawRecord<'_>], next: Position) -> Result<(), SinkError> {
        let failed = |what: &str| Err(SinkError::Transient(what.to_owned()));
        let inner = self.inner.as_mut().expect("it has not failed");
        match self.faults.draw() {
            0 => failed("lost before the commit"),
            1 => {
                inner.commit(changes, next)?;
                failed("the response to the commit is lost")
            }
            2 => {
                let mut hanging = self.faults.hanging.lock();
                hanging.extend(self.inner.take());
                failed("the writer hangs, and another one continues")
            }
            _ => inner.commit(changes, next),
        }
    }
}
