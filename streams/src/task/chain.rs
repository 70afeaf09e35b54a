//! A chain of operators before it runs: the content of a [`Stream`](crate::Stream).
//!
//! Operators are added at the end of a chain, but a running operator needs to contain what follows it. So a
//! chain is *closed* from its end: each operator wraps the rest, and the previous one wraps the result. That
//! gives a single type, compiled as one loop. Every task closes the chain again, so it has its own operators.

use std::sync::{Arc, OnceLock};

use crate::format::Format;
use crate::task::processor::Processor;
use crate::task::resources::Resources;

/// The operators of a stream, in order. Use it in the signature of a function that takes or returns a
/// [`Stream`](crate::Stream). Only this crate implements it.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a chain of operators",
    note = "a function can return `BoxedStream<Utf8, JsonFormat>`: end the stream with `.boxed()`"
)]
pub trait Chain: Clone + Send + Sync + 'static {
    /// The format of the input keys.
    type KeyIn: Format;
    /// The format of the input values.
    type ValueIn: Format;
    /// The format of the output keys.
    type Key: Format;
    /// The format of the output values.
    type Value: Format;

    /// The output formats.
    #[doc(hidden)]
    fn formats(&self) -> (Self::Key, Self::Value);

    /// How long after its timestamp a record can be emitted, in milliseconds: windows are emitted when they
    /// close.
    #[doc(hidden)]
    fn delay_ms(&self) -> i64;

    #[doc(hidden)]
    fn close<N>(&self, next: N, task: &mut Resources) -> Running<Self::KeyIn, Self::ValueIn>
    where
        N: Processor<Self::Key, Self::Value> + 'static;
}

/// A closed chain.
pub(crate) type Running<K, V> = Box<dyn Processor<K, V>>;

/// Closes a chain for a task with these resources.
pub(crate) type Factory<K, V> = Box<dyn Fn(&mut Resources) -> Running<K, V> + Send + Sync>;

/// The empty chain.
#[derive(Clone, Debug)]
pub struct Root<K, V> {
    pub(crate) formats: (K, V),
    pub(crate) delay_ms: i64,
}

impl<K: Format, V: Format> Chain for Root<K, V> {
    type KeyIn = K;
    type ValueIn = V;
    type Key = K;
    type Value = V;

    fn formats(&self) -> (K, V) {
        self.formats
    }

    fn delay_ms(&self) -> i64 {
        self.delay_ms
    }

    fn close<N: Processor<K, V> + 'static>(&self, next: N, _: &mut Resources) -> Running<K, V> {
        Box::new(next)
    }
}

/// Where a stream starts: at a source or a branch. It gets its chain when the stream ends.
pub(crate) struct Head<K, V>(Arc<OnceLock<Factory<K, V>>>);

impl<K, V> Clone for Head<K, V> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K, V> Default for Head<K, V> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Format, V: Format> Head<K, V> {
    /// Ends the stream that starts here.
    pub(crate) fn end(&self, factory: Factory<K, V>) {
        assert!(self.0.set(factory).is_ok(), "a stream is moved into its end");
    }

    /// Closes the stream's chain for a task with these resources.
    pub(crate) fn start(&self, task: &mut Resources) -> Running<K, V> {
        let factory = self.0.get().expect("the build has checked that all streams end");
        factory(task)
    }
}
