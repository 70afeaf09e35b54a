//! The paths of all files, relative to the root of a disk.
//!
//! ```text
//! .lock                                     held by the running broker
//! wal/{sequence:016x}.wal                   a write-ahead file
//! logs/{replica:016x}/{segment:016x}.log    one segment
//! logs/{replica:016x}/{segment:016x}.index  its index, can be rebuilt
//! logs/{replica:016x}/{index:016x}.producers  producer state up to an index; the only copy if the
//!                                             batches before it are deleted
//! logs/{replica:016x}/{index:016x}.end        the log extended to here when its end became uncertain
//! logs/{replica:016x}/{list:08x}.list         the compacted segments of the log
//! logs/{replica:016x}/{segment:016x}.compacted  one of them; it has an index, too
//! logs/{replica:016x}/{number:08x}.remote     the remote index of the log
//! abandoned/{topic}-{partition}-{replica}/    the segments of a replica that may be the last copy
//! cache/{number:016x}                         a downloaded remote segment; removed at the next start
//! ```

use std::path::PathBuf;

use crate::ids::{FileId, Generation, LogIndex, ReplicaId, SegmentId};

/// The directory of all replicas.
pub const LOGS_DIR: &str = "logs";

/// The directory of the write-ahead files.
pub const WAL_DIR: &str = "wal";

/// The directory of the abandoned replicas.
pub const ABANDONED_DIR: &str = "abandoned";

/// The directory of the downloaded remote segments.
pub const CACHE_DIR: &str = "cache";

/// The directory of one replica.
pub fn replica_dir(replica: ReplicaId) -> PathBuf {
    PathBuf::from(format!("{LOGS_DIR}/{:016x}", replica.0))
}

/// The name of a segment in its replica's directory.
pub fn segment_file_name(segment: SegmentId) -> String {
    let extension = if segment.is_compacted() { "compacted" } else { "log" };
    format!("{:016x}.{extension}", segment.0)
}

/// The name of a segment's index in its replica's directory.
pub fn index_file_name(segment: SegmentId) -> String {
    format!("{:016x}.index", segment.0)
}

/// The name of a producer snapshot that includes `index`, in its replica's directory.
pub fn producers_file_name(index: LogIndex) -> String {
    format!("{:016x}.producers", index.0)
}

/// The name that records that a log has a batch `last`, in its replica's directory.
pub fn end_file_name(last: LogIndex) -> String {
    format!("{:016x}.end", last.0)
}

/// The name of a list of compacted segments, in its replica's directory.
pub fn list_file_name(list: Generation) -> String {
    format!("{:08x}.list", list.0)
}

/// The name of a file with a remote index, in its replica's directory.
pub fn remote_file_name(number: Generation) -> String {
    format!("{:08x}.remote", number.0)
}

/// The path of a segment.
pub fn segment_path(id: FileId) -> PathBuf {
    replica_dir(id.replica).join(segment_file_name(id.segment))
}

/// The path of a write-ahead file.
pub fn wal_path(sequence: u64) -> PathBuf {
    PathBuf::from(format!("{WAL_DIR}/{sequence:016x}.wal"))
}

/// The segment id in the name of a segment file.
pub fn parse_segment_file_name(name: &str) -> Option<SegmentId> {
    parse_hex(name, ".log").map(SegmentId)
}

/// The index in the name of a producer snapshot.
pub fn parse_producers_file_name(name: &str) -> Option<LogIndex> {
    parse_hex(name, ".producers").map(LogIndex)
}

/// The last index in the name of an end record.
pub fn parse_end_file_name(name: &str) -> Option<LogIndex> {
    parse_hex(name, ".end").map(LogIndex)
}

/// The replica id in a directory name in [`LOGS_DIR`].
pub fn parse_replica_dir_name(name: &str) -> Option<ReplicaId> {
    parse_hex(name, "").map(ReplicaId)
}

/// The sequence in a file name in [`WAL_DIR`].
pub fn parse_wal_file_name(name: &str) -> Option<u64> {
    parse_hex(name, ".wal")
}

/// Parses exactly what the functions above produce: sixteen lower-case digits and the extension.
fn parse_hex(name: &str, extension: &str) -> Option<u64> {
    let digits = name.strip_suffix(extension)?;
    let canonical = digits.len() == 16
        && digits.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    if canonical { u64::from_str_radix(digits, 16).ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_read_back() {
        let id = FileId { replica: ReplicaId(0xabc), segment: SegmentId(u64::MAX >> 1) };
        let path = segment_path(id);
        assert_eq!(path.to_str().unwrap(), "logs/0000000000000abc/7fffffffffffffff.log");
        let mut names = path.iter().map(|name| name.to_str().unwrap());
        assert_eq!(names.next(), Some(LOGS_DIR));
        assert_eq!(parse_replica_dir_name(names.next().unwrap()), Some(id.replica));
        assert_eq!(parse_segment_file_name(names.next().unwrap()), Some(id.segment));
        assert_eq!(parse_wal_file_name("0000000000000010.wal"), Some(16));
        assert_eq!(parse_producers_file_name(&producers_file_name(LogIndex(9))), Some(LogIndex(9)));
        assert_eq!(parse_end_file_name(&end_file_name(LogIndex(9))), Some(LogIndex(9)));
    }

    #[test]
    fn other_file_names_are_rejected() {
        for name in
            ["", "10.wal", "000000000000001G.wal", "000000000000001A.wal", "+00000000000001a.wal"]
        {
            assert_eq!(parse_wal_file_name(name), None, "{name}");
        }
        assert_eq!(parse_segment_file_name("0000000000000001.index"), None);
    }
}
