//! The object store, as backup and restore see it. The node implements it for buckets and directories.
//!
//! ```text
//! <store.url>/<cluster id>/cluster
//!                          owner/<token>
//!                          backup/<generation>/points/<point>
//!                          backup/<generation>/packs/<pack>
//! ```

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::{OptionFuture, join};

use crate::encryption::{Cipher, Keyring, MissingKey};

/// The object that marks the prefix of a cluster.
pub const CLUSTER: &str = "cluster";
/// A larger object is neither written nor read.
pub const OBJECT_BYTES_MAX: u64 = 1 << 30;
/// A longer name is invalid, and is left out of listings.
pub const NAME_BYTES_MAX: usize = 256;

/// The objects of one cluster. Names are relative to the cluster's prefix. They consist of ASCII letters,
/// digits and `-_.=+:`, with slashes between their components. No component begins with a dot.
///
/// Retries and deadlines are inside the implementation. A request that has failed, or whose future was
/// dropped, may still take effect later.
#[async_trait]
pub trait Store: Send + Sync + Debug {
    /// Creates or replaces an object atomically and durably.
    async fn put(&self, name: &str, data: Bytes) -> Result<(), StoreError>;

    /// Reads an object, or exactly a range of it. A range that is empty or exceeds the object is an error.
    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError>;

    /// Returns the size of an object in bytes.
    async fn head(&self, name: &str) -> Result<u64, StoreError>;

    /// Returns the full names and the sizes of all objects under a prefix, which ends in a slash.
    async fn list(&self, prefix: &str) -> Result<BTreeMap<String, u64>, StoreError>;

    /// Returns a part of [`Self::list`], beginning with the lowest names. `token` is from the previous page.
    async fn list_page(&self, prefix: &str, _token: Option<String>) -> Result<Page, StoreError> {
        Ok(Page { objects: self.list(prefix).await?, next: None })
    }

    /// Returns the next component of each longer prefix under `prefix`, which is empty or ends in a slash.
    async fn children(&self, prefix: &str) -> Result<Vec<String>, StoreError> {
        let objects = self.list(prefix).await?;
        let parts = objects.keys().filter_map(|name| name.strip_prefix(prefix)?.split_once('/'));
        let mut children: Vec<String> = parts.map(|(child, _)| child.to_owned()).collect();
        children.dedup();
        Ok(children)
    }

    /// Deletes an object. A missing object is not an error.
    async fn delete(&self, name: &str) -> Result<(), StoreError>;

    /// The keys for these objects. The store itself never encrypts or decrypts. By default, there are none.
    fn keyring(&self) -> Keyring {
        Keyring::default()
    }
}

/// Reads a range of the content of an object that has `content_bytes`. `None` if it is not authentic.
pub(crate) async fn get_content(
    store: &dyn Store,
    cipher: &Cipher,
    name: &str,
    range: Range<u64>,
    content_bytes: u64,
) -> Result<Option<Bytes>, StoreError> {
    let location = cipher.locate(range, content_bytes);
    let salt = OptionFuture::from(location.salt.clone().map(|it| store.get(name, Some(it))));
    let (salt, data) = join(salt, store.get(name, Some(location.data.clone()))).await;
    Ok(cipher.decrypt_range(name, &location, salt.transpose()?.as_deref(), data?))
}

/// A part of a listing.
#[derive(Debug)]
pub struct Page {
    /// The full names and the sizes.
    pub objects: BTreeMap<String, u64>,
    /// The token of the next page, if there is one.
    pub next: Option<String>,
}

/// Why a request to the store has failed. It never contains credentials.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StoreError {
    /// The store has responded that it has no object with this name.
    #[error("the store has no object {0}")]
    NotFound(String),
    /// Any other failure. It says nothing about whether the object exists.
    #[error("{0}")]
    Failed(String),
}

impl From<MissingKey> for StoreError {
    fn from(missing: MissingKey) -> Self {
        Self::Failed(missing.to_string())
    }
}
