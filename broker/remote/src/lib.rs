//! The decisions of backup and restore.
