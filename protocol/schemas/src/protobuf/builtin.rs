//! The files that a schema may import without a reference: Google's well-known and common types, and
//! Confluent's. `builtin.txt` has their declarations, each file behind a line with its path.

use std::sync::LazyLock;

const FILES: &str = include_str!("builtin.txt");

/// Paths and texts.
pub(super) fn all() -> impl Iterator<Item = (&'static str, &'static str)> {
    FILES.split("\n== ").skip(1).filter_map(|file| file.split_once('\n'))
}

pub(super) fn text(path: &str) -> Option<&'static str> {
    static BY_PATH: LazyLock<Vec<(&str, &str)>> = LazyLock::new(|| all().collect());
    BY_PATH.iter().find(|(known, _)| *known == path).map(|(_, text)| *text)
}
