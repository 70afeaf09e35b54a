//! The shop: sends the generator's messages over HTTP when they are due.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use ureq::Agent;
use uuid::Uuid;

use crate::Failure;
use crate::generator::{Generator, Message, Planted};

/// How often orders are sent, and how many at once.
const PAUSE: Duration = Duration::from_millis(50);
const BATCH_MAX: usize = 500;
/// How long the broker may keep rejecting orders.
const TIMEOUT: Duration = Duration::from_mins(1);

/// Sends orders for this many seconds, and returns the expected results.
pub(crate) fn open(
    http: SocketAddr,
    seed: u64,
    rate: u64,
    seconds: u64,
) -> Result<Planted, Failure> {
    let agent = Agent::config_builder().http_status_as_error(false).timeout_global(Some(TIMEOUT));
    let agent = agent.build().new_agent();
    let mut sender = Sender { http, agent, sent: 0, run: Uuid::new_v4() };
    let mut generator = Generator::new(seed, rate, 0);
    let (begun, end) = (Instant::now(), seconds as i64 * 1_000);
    let mut waiting = Vec::new();
    loop {
        let (at, message) = generator.next();
        if at >= end {
            waiting.push(message);
            break;
        }
        let due = begun + Duration::from_millis(at.unsigned_abs());
        if due > Instant::now() || waiting.len() >= BATCH_MAX {
            sender.send(std::mem::take(&mut waiting))?;
            std::thread::sleep(due.saturating_duration_since(Instant::now()).max(PAUSE));
        }
        waiting.push(message);
    }
    waiting.extend(generator.rest().map(|(_, message)| message));
    for messages in waiting.chunks(BATCH_MAX) {
        sender.send(messages.to_vec())?;
    }
    Ok(generator.planted().clone())
}

struct Sender {
    http: SocketAddr,
    agent: Agent,
    sent: u64,
    /// Distinguishes its requests from those of other runs.
    run: Uuid,
}

impl Sender {
    fn send(&mut self, messages: Vec<Message>) -> Result<(), Failure> {
        let mut topics = BTreeMap::<&str, Vec<Value>>::new();
        for Message { topic, key, value } in messages {
            topics.entry(topic).or_default().push(json!({ "key": key, "value": value }));
        }
        for (topic, records) in topics {
            self.sent += 1;
            self.post(topic, &json!({ "records": records }))?;
        }
        Ok(())
    }

    /// Retries a batch until it is written. The idempotency key stays the same, so it is written once.
    fn post(&self, topic: &str, body: &Value) -> Result<(), Failure> {
        let address = format!("http://{}/topics/{topic}", self.http);
        let (key, begun) = (format!("{}-{}", self.run, self.sent), Instant::now());
        loop {
            let request = self.agent.post(&address).header("Idempotency-Key", &key);
            let said = match request.send_json(body) {
                Ok(mut response) => {
                    let text = response.body_mut().read_to_string()?;
                    let is_taken = response.status().is_success() && !text.contains("\"error\":\"");
                    if is_taken {
                        return Ok(());
                    }
                    text
                }
                Err(error) => error.to_string(),
            };
            if begun.elapsed() > TIMEOUT {
                return Err(format!("cannot send orders to {topic}: {said}").into());
            }
            std::thread::sleep(PAUSE);
        }
    }
}
