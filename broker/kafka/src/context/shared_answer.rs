//! Shares one response among clients that request the same at the same time: after a failover, all of them
//! want the metadata of all topics.
//!
//! A client only gets a response that was computed after its own request arrived. So the response is never
//! older than one computed for this client alone, and nothing needs to be invalidated.

use tokio::sync::Mutex;
use tokio::time::Instant;
use vltava_protocol::messages::{EncodeError, ResponseFrame};

/// See the module. Only the newest response is kept.
#[derive(Debug, Default)]
pub struct SharedAnswer<K>(Mutex<Option<Answer<K>>>);

#[derive(Debug)]
struct Answer<K> {
    question: K,
    begun: Instant,
    frame: ResponseFrame,
}

impl<K: PartialEq> SharedAnswer<K> {
    /// Returns a response to a question that arrived at `asked`, and computes it if there is
    /// none that is new enough.
    pub async fn get(
        &self,
        question: K,
        asked: Instant,
        compute: impl FnOnce() -> Result<ResponseFrame, EncodeError>,
    ) -> Result<ResponseFrame, EncodeError> {
        let mut newest = self.0.lock().await;
        if let Some(answer) = &*newest
            && answer.question == question
            && answer.begun >= asked
        {
            return Ok(answer.frame.clone());
        }
        let begun = Instant::now();
        let frame = compute()?;
        *newest = Some(Answer { question, begun, frame: frame.clone() });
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
    async fn nobody_gets_an_older_answer_than_the_question() {
        let (answers, computed) = (SharedAnswer::default(), Cell::new(0));
        let get = async |question, asked| {
            let compute = || {
                computed.set(computed.get() + 1);
                encode_response(0, ApiKey::Metadata, 12, &MetadataResponse::default())
            };
            answers.get(question, asked, compute).await.unwrap();
            computed.get()
        };
        let early = Instant::now();
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(get("a", early).await, 1);
        assert_eq!(get("a", early).await, 1, "it is newer than the question");
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(get("a", Instant::now()).await, 2);
        assert_eq!(get("b", early).await, 3);
    }
}
