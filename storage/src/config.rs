//! The settings of a log.

/// When data of a topic counts as durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Durability {
    /// After a sync of every batch.
    #[default]
    Fsync,
    /// After the write, as with Kafka's defaults: data batches are not passed to the flusher. Internal
    /// batches, rows and new segments are still synced.
    PageCache,
}

/// Settings of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogConfig {
    /// `segment.bytes`: the maximum size of a segment. Default 1 GiB.
    pub segment_bytes: u64,
    /// `segment.ms`: the longest time that a segment may span, by the timestamps of its records. Default 7
    /// days.
    pub segment_ms: i64,
    /// `index.interval.bytes`: the longest distance between two entries of the sparse index.
    pub index_interval_bytes: u32,
    /// When data is durable.
    pub durability: Durability,
    /// `producer.id.expiration.ms`: how long an idle producer is remembered. Default 1 day.
    pub producer_expiration_ms: i64,
    /// Whether uploaded segments stay on the disk and in snapshots, because tiering was disabled and the
    /// topic drops the records that are only remote.
    pub keeps_uploaded: bool,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 1 << 30,
            segment_ms: 7 * 24 * 60 * 60 * 1000,
            index_interval_bytes: 4096,
            durability: Durability::Fsync,
            producer_expiration_ms: 24 * 60 * 60 * 1000,
            keeps_uploaded: false,
        }
    }
}
