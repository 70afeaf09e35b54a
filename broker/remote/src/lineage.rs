//! Where remote segments are read. A restored cluster finds them in the stores of its *sources* until it has
//! copied them. It has several sources if its own source had not completed that copy.

use std::sync::Arc;

use crate::store::{CLUSTER, Store, StoreError};

/// A store, or why it cannot be used.
pub type Opened = Result<Arc<dyn Store>, StoreError>;

/// The store of a cluster, followed by those of its sources. An object is missing only if all of them say so.
#[derive(Clone, Debug, Default)]
pub struct Lineage(pub Vec<Opened>);

impl Lineage {
    /// Returns the size of an object in the first store that has it.
    pub async fn head(&self, name: &str) -> Result<u64, StoreError> {
        let mut failure = None;
        for store in &self.0 {
            let result = match store {
                Ok(store) => store.head(name).await,
                Err(error) => Err(error.clone()),
            };
            match result {
                Ok(bytes) => return Ok(bytes),
                Err(StoreError::NotFound(_)) => {}
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        Err(failure.unwrap_or_else(|| StoreError::NotFound(name.to_owned())))
    }
}

/// Returns the store if it has the object `cluster`. That detects a wrong URL or an unmounted directory.
pub async fn marked(store: Opened) -> Opened {
    let store = store?;
    let found = store.head(CLUSTER).await;
    match found {
        Ok(_) => Ok(store),
        Err(StoreError::NotFound(_)) => Err(StoreError::Failed(format!(
            "the store has no object `cluster` under {}: check that all nodes have the same store.url, and \
             that a directory is shared and mounted",
            store.keyring().cluster_id
        ))),
        Err(error) => Err(error),
    }
}
