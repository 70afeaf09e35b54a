//! Reads the object of a remote segment, and compares it with its entry in the remote index.

use bytes::Bytes;
use vltava_protocol::error_code::ErrorCode;
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::remote_index::RemoteSegment;

use crate::encryption::stored_bytes;
use crate::lineage::{Lineage, Opened, marked};
use crate::names;
use crate::pack::PartitionKey;
use crate::store::StoreError;

/// Why a remote segment cannot be read. It is never damage of a replica.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DownloadError {
    #[error("the object {0} is missing from the store")]
    Missing(String),
    #[error("the object {0} in the store is corrupt: {1}")]
    Corrupt(String, String),
    /// The store or the cache has failed. It says nothing about the object.
    #[error("remote records are unavailable: {0}")]
    Unavailable(String),
    #[error("too many downloads of remote records are waiting")]
    Busy,
}

impl DownloadError {
    /// The error for Kafka's clients. They retry, and keep their positions.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Missing(_) if planted(Bug::MissingObjectOutOfRange) => {
                ErrorCode::OffsetOutOfRange
            }
            _ => ErrorCode::KafkaStorageError,
        }
    }
}

impl From<StoreError> for DownloadError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::NotFound(name) => Self::Missing(name),
            StoreError::Failed(cause) => Self::Unavailable(cause),
        }
    }
}

/// Returns the first intact copy of an object. An operator may accept the loss of a missing or corrupt
/// object, so these errors mean that all stores have responded, and that none has an intact copy.
pub async fn fetch(
    stores: &Lineage,
    key: PartitionKey,
    segment: &RemoteSegment,
) -> Result<Bytes, DownloadError> {
    let name = names::segment(key, segment);
    let mut failure = None;
    for store in &stores.0 {
        match fetch_from(store, &name, segment).await {
            Ok(data) => return Ok(data),
            Err(DownloadError::Missing(_)) => {}
            Err(error @ DownloadError::Corrupt(..)) => failure = failure.or(Some(error)),
            Err(error) => failure = Some(error),
        }
    }
    if let Some(error) = failure {
        return Err(error);
    }
    Err(missing(stores, name).await)
}

/// Checks that the object of a segment exists and has the right size, without reading it.
pub async fn check(
    stores: &Lineage,
    key: PartitionKey,
    segment: &RemoteSegment,
) -> Result<(), DownloadError> {
    let name = names::segment(key, segment);
    for store in stores.0.iter().flatten() {
        // The object is of no use without its key, so local retention must keep its records.
        store.keyring().cipher(segment.key).map_err(StoreError::from)?;
    }
    let found = stores.head(&name).await;
    match found {
        Ok(bytes) if bytes == object_bytes(segment) => Ok(()),
        Ok(_) => Err(DownloadError::Corrupt(name, "its size is wrong".to_owned())),
        Err(StoreError::NotFound(_)) => Err(missing(stores, name).await),
        Err(error) => Err(error.into()),
    }
}

/// The size of a segment's object in the store.
pub fn object_bytes(segment: &RemoteSegment) -> u64 {
    stored_bytes(segment.bytes.into(), segment.key)
}

/// The error for an object that no store has. A wrong URL or an unmounted directory is not a loss.
async fn missing(stores: &Lineage, name: String) -> DownloadError {
    for store in &stores.0 {
        if let Err(error) = marked(store.clone()).await {
            return DownloadError::Unavailable(error.to_string());
        }
    }
    DownloadError::Missing(name)
}

/// Reads an object from one store, and verifies its checksum.
pub(crate) async fn fetch_from(
    store: &Opened,
    name: &str,
    segment: &RemoteSegment,
) -> Result<Bytes, DownloadError> {
    let store = store.clone()?;
    let bytes = object_bytes(segment);
    let cipher = store.keyring().cipher(segment.key);
    if cipher.is_err() {
        // If a key is gone for good, an operator removes its objects, and then accepts their loss.
        store.head(name).await?;
    }
    let cipher = cipher.map_err(StoreError::from)?;
    let corrupt = |reason: &str| DownloadError::Corrupt(name.to_owned(), reason.to_owned());
    // The range bounds the memory, whatever the store has under this name.
    match store.get(name, Some(0..bytes)).await.map(|data| cipher.decrypt(name, data)) {
        Ok(Some(data)) if crc32fast::hash(&data) == segment.crc => Ok(data),
        Ok(Some(_)) => Err(corrupt("its checksum is wrong")),
        Ok(None) => Err(corrupt("it is not authentic")),
        Err(StoreError::Failed(cause)) => match store.head(name).await {
            Ok(size) if size < bytes => Err(corrupt("it is truncated")),
            _ => Err(DownloadError::Unavailable(cause)),
        },
        Err(error) => Err(error.into()),
    }
}
