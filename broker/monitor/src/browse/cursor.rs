//! A place in a topic: one position in each partition of a range.
//!
//! ```text
//! TOPIC_ID.FIRST_PARTITION.POSITION.POSITION…      such as qM3…Rw.0.17.e.t1790000000000
//! ```
//!
//! A cursor is part of a link, so it stays valid without any state in the broker. It is no credential.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::TopicId;

/// The most partitions of a page. Their positions must fit into a link.
pub const PARTITIONS_MAX: usize = 1_000;

/// A place between two records of a partition. Its leader turns the others into [`Position::Before`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Position {
    Start,
    End,
    /// Before the first record with at least this timestamp. As in `ListOffsets`, a marker counts.
    Time(i64),
    /// Before this offset.
    Before(i64),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cursor {
    /// Offsets mean nothing in a topic that was created again.
    pub topic: TopicId,
    /// The partition of the first position.
    pub first: i32,
    pub positions: Vec<Position>,
}

/// A text is not a cursor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InvalidCursor;

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.topic, self.first)?;
        self.positions.iter().try_for_each(|position| match position {
            Position::Start => f.write_str(".s"),
            Position::End => f.write_str(".e"),
            Position::Time(ms) => write!(f, ".t{ms}"),
            Position::Before(offset) => write!(f, ".{offset}"),
        })
    }
}

impl FromStr for Cursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Self, InvalidCursor> {
        let number = |text: &str| text.parse::<i64>().ok().filter(|number| *number >= 0);
        let position = |text: &str| match (text, text.strip_prefix('t')) {
            ("s", _) => Some(Position::Start),
            ("e", _) => Some(Position::End),
            (_, Some(ms)) => number(ms).map(Position::Time),
            _ => number(text).map(Position::Before),
        };
        let read = || {
            let mut parts = text.split('.');
            let topic = parts.next()?.parse().ok()?;
            let first = i32::try_from(number(parts.next()?)?).ok()?;
            let positions: Option<Vec<_>> = parts.take(PARTITIONS_MAX + 1).map(position).collect();
            let positions = positions.filter(|it| (1..=PARTITIONS_MAX).contains(&it.len()))?;
            Some(Self { topic, first, positions })
        };
        read().ok_or(InvalidCursor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_round_trips_and_damaged_ones_are_rejected() {
        let positions =
            vec![Position::Start, Position::End, Position::Time(5), Position::Before(i64::MAX)];
        let cursor = Cursor { topic: TopicId::ZERO, first: 7, positions };
        assert_eq!(cursor.to_string().parse(), Ok(cursor));
        let long = format!(".0{}", ".1".repeat(PARTITIONS_MAX + 1));
        for rest in ["", ".0", ".0.", ".-1.0", ".0.-1", ".0.t", ".0.x", ".2147483648.0", &long] {
            let text = format!("{}{rest}", TopicId::ZERO);
            assert_eq!(text.parse::<Cursor>(), Err(InvalidCursor), "{rest}");
        }
    }
}
