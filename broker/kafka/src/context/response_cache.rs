//! Shares one response among clients that request the same at the same time: after a failover, all of them
//! want the metadata of all topics.
//!
//! A client only gets a response that was computed after its own request arrived. So the response is never
//! older than one computed for this client alone, and nothing needs to be invalidated.

use tokio::sync::Mutex;
use tokio::time::Instant;
use vltava_protocol::messages::{EncodeError, ResponseFrame};

/// Caches the newest response, by the key of its request.
#[derive(Debug, Default)]
pub struct ResponseCache<K>(Mutex<Option<Cached<K>>>);

#[derive(Debug)]
struct Cached<K> {
    key: K,
    begun: Instant,
    frame: ResponseFrame,
}

impl<K: PartialEq> ResponseCache<K> {
    /// Returns a response to a request that arrived at `arrived`, and computes it if there is
    /// none that is new enough.
    pub async fn get(
        &self,
        key: K,
        arrived: Instant,
        compute: impl FnOnce() -> Result<ResponseFrame, EncodeError>,
    ) -> Result<ResponseFrame, EncodeError> {
        let mut newest = self.0.lock().await;
        if let Some(cached) = &*newest
            && cached.key == key
            && cached.begun >= arrived
        {
            return Ok(cached.frame.clone());
        }
        let begun = Instant::now();
        let frame = compute()?;
        *newest = Some(Cached { key, begun, frame: frame.clone() });
        Ok(frame)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use vltava_protocol::api::ApiKey;
    use vltava_protocol::messages::{MetadataResponse, encode_response};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn cached_response_is_never_older_than_request() {
        let cache = ResponseCache::default();
        let computed = Cell::new(0);
        let get = async |key, arrived| {
            let compute = || {
                computed.set(computed.get() + 1);
                encode_response(0, ApiKey::Metadata, 12, &MetadataResponse::default())
            };
            cache.get(key, arrived, compute).await.unwrap();
            computed.get()
        };
        let early = Instant::now();
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(get("a", early).await, 1);
        assert_eq!(get("a", early).await, 1, "it is newer than the request");
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(get("a", Instant::now()).await, 2);
        assert_eq!(get("b", early).await, 3);
    }
}
