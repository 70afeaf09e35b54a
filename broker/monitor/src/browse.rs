//! Reads one page of a topic's records from the leaders of its partitions.
//!
//! ```text
//! cursor ─> page ──> scan, on each leader ─> merge ─> shown
//!             └────> merge again
//! ```

pub use self::cursor::{Cursor, InvalidCursor, PARTITIONS_MAX, Position};
pub use self::page::{Page, Parts, ask_leaders};
pub use self::scan::{Browse, BrowsePart, Reading, Unread};
pub use self::shown::ShownRecord;

mod cursor;
mod merge;
mod page;
mod scan;
mod shown;
