//! Allocates producer ids from blocks that are reserved in group 0.
//!
//! The rest of a block is lost when the process ends. So an id is never used twice, and gaps are harmless.

use std::ops::Range;

use tokio::sync::Mutex;

/// The rest of the node's current block.
#[derive(Debug, Default)]
pub struct ProducerIds {
    /// Locked while a block is reserved, so that waiting callers share it and cause only one commit.
    rest: Mutex<Range<i64>>,
}

impl ProducerIds {
    /// The next id. `allocate` reserves another block when the current one is used up. Cancel-safe: at worst,
    /// a reserved block is lost.
    pub async fn next<E>(
        &self,
        allocate: impl AsyncFnOnce() -> Result<Range<i64>, E>,
    ) -> Result<i64, E> {
        let mut rest = self.rest.lock().await;
        if rest.is_empty() {
            *rest = allocate().await?;
            assert!(!rest.is_empty(), "a block holds ids");
        }
        Ok(rest.next().expect("the block holds an id"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ids_increase_across_blocks_and_failures() {
        let ids = ProducerIds::default();
        let mut given = Vec::new();
        for block in [Ok(10..12), Err("no leader"), Ok(50..51)] {
            match ids.next(async || block.clone()).await {
                Ok(id) => given.push(id),
                Err(error) => {
                    assert_eq!(error, "no leader");
                    continue;
                }
            }
            while let Ok(id) = ids.next(async || Err("used up")).await {
                given.push(id);
            }
        }
        assert_eq!(given, [10, 11, 50]);
    }
}
