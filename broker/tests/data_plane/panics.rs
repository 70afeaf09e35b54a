//! Panics of the node's own threads.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use vltava_findings::health::DISK_OFFLINE_LINE;
use vltava_monitor::collect::health_problems;
use vltava_storage::disk::DiskFile;
use vltava_storage::flush::FlushItem;

use crate::coordinator_runtime::start_node;

/// An empty file whose sync panics.
#[derive(Debug)]
struct PanickingFile;

impl DiskFile for PanickingFile {
    fn write_at(&self, _: u64, _: &[IoSlice<'_>]) -> io::Result<()> {
        Err(io::ErrorKind::InvalidInput.into())
    }

    fn read_at(&self, _: u64, _: &mut [u8]) -> io::Result<usize> {
        Ok(0)
    }

    fn sync(&self) -> io::Result<()> {
        panic!("a planned panic")
    }

    fn start_write_back(&self, _: Range<u64>) {}

    fn len(&self) -> io::Result<u64> {
        Ok(0)
    }

    fn slice(&self, _: Range<u64>) -> io::Result<Bytes> {
        Err(io::ErrorKind::InvalidInput.into())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn panic_of_the_flusher_takes_the_disk_offline_until_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let running = start_node(dir.path()).await;
    let node = running.node().clone();
    let item = FlushItem::Sync { file: Arc::new(PanickingFile), dir: ".".into() };
    node.partitions.log_dir().queue.push([item]);
    let offline = async {
        while !node.partitions.is_disk_failed() {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_mins(1), offline).await.unwrap();
    assert!(health_problems(&node).iter().any(|problem| problem.line == DISK_OFFLINE_LINE));
    assert!(node.supervisor.failing().contains(&"sync its logs without a panic".to_owned()));
    drop(node);
    running.shutdown().await;

    let running = start_node(dir.path()).await;
    assert!(!running.node().partitions.is_disk_failed());
    running.shutdown().await;
}
