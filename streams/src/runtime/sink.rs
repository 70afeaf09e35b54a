//! The tasks of a pipeline's sinks.

use crate::topology::sink::{Sink, SinkConnection, SinkError, SinkNode, SinkSource};

mod chunk;
mod dead_letter;
mod narrowing;
mod task;
mod threads;

pub(crate) use threads::SinkThreads;
