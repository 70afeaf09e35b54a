//! One partition's log on disk, and the write-ahead file set of a disk.
//!
//! **Architecture invariant:** `storage` deals with offsets, indexes and leader epochs, but not with peers,
//! clocks or async, and it makes no decisions. So the simulator can run it in memory.
//!
//! [`log`] has the rules of a partition's log, [`flusher`] those of durability, and [`paths`] the files.

pub mod abandoned;
pub mod bugs;
pub mod compaction;
mod config;
mod control;
pub mod disk;
pub mod downloaded;
pub mod dump;
pub mod epochs;
mod error;
pub mod extent;
pub mod flush;
pub mod flusher;
pub mod ids;
mod index;
pub mod log;
mod manifest;
pub mod node;
mod noted_end;
pub mod paths;
pub mod pieces;
pub mod producers;
pub mod read_view;
pub mod recovery;
mod remote_entry;
pub mod remote_index;
pub mod remote_segment;
pub mod retention;
#[cfg(test)]
mod samples;
pub mod scan;
pub mod segment;
pub mod segment_file;
pub mod segment_header;
mod segments;
mod side_file;
pub mod slice;
pub mod snapshot;
mod spare_file;
pub mod state;
pub mod time_lookup;
pub mod wal;
mod walk;
