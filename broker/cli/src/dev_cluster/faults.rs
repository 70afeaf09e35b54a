//! The faults of requests, counted for all nodes together.
//!
//! Of the faults that match a request, only the oldest one that is not used up applies. So they fire in the
//! order in which they were added.

use std::num::{NonZeroU32, NonZeroUsize};

use vltava::dev_node::messages::Effect;
use vltava::dev_node::{APIS_WITH_ERRORS, api_named};
use vltava_protocol::ErrorCode;
use vltava_protocol::api::ApiKey;
use vltava_protocol::ids::NodeId;

use super::operation::{Action, NewFault, WAIT_MS_MAX};

const FAULTS_MAX: usize = 10_000;

/// All faults of a cluster, by their numbers from 1.
#[derive(Debug, Default)]
pub(super) struct Faults(Vec<Fault>);

#[derive(Debug)]
pub(super) struct Fault {
    api: ApiKey,
    client_id: Option<String>,
    node: Option<NodeId>,
    effect: Effect,
    /// Whether the request completes first.
    is_after: bool,
    count: u32,
    fired: u32,
}

impl Fault {
    /// Checks the fields of an operation, except for its node.
    pub(super) fn new(new: &NewFault) -> Result<Self, String> {
        let api = api_named(&new.api).ok_or_else(|| format!("unknown api {}", new.api))?;
        let (effect, is_after) = match (new.action, new.delay_ms, &new.error, new.after) {
            (Action::LoseResponse, None, None, None) => (Effect::LoseResponse, true),
            (Action::LoseResponse, ..) => {
                return Err("lose_response takes no delay_ms, error or after".to_owned());
            }
            (Action::DelayResponse, Some(ms @ ..=WAIT_MS_MAX), None, None) => {
                (Effect::DelayResponse { ms }, true)
            }
            (Action::DelayResponse, ..) => {
                let rule = format!("delay_response needs delay_ms of at most {WAIT_MS_MAX}");
                return Err(format!("{rule}, and takes no error or after"));
            }
            // A fetch changes only its session, and the error has to continue that.
            (Action::Error, None, Some(name), after) => {
                (error(api, name)?, after == Some(true) && api != ApiKey::Fetch)
            }
            (Action::Error, ..) => {
                return Err("error needs the field error, and takes no delay_ms".to_owned());
            }
        };
        let client_id = new.client.clone();
        let count = new.count.map_or(1, NonZeroU32::get);
        Ok(Self { api, client_id, node: None, effect, is_after, count, fired: 0 })
    }

    fn is_used_up(&self) -> bool {
        self.fired == self.count
    }
}

fn error(api: ApiKey, name: &str) -> Result<Effect, String> {
    if !APIS_WITH_ERRORS.contains(&api) {
        return Err(format!("cannot inject an error into {api:?}, only into {APIS_WITH_ERRORS:?}"));
    }
    let code = ErrorCode::ALL.iter().find(|code| code.name() == name && !code.is_none());
    let code = code.ok_or_else(|| format!("unknown error {name}"))?;
    Ok(Effect::Error { code: code.code() })
}

impl Faults {
    /// Adds a fault for one node, or for all. Returns its number.
    pub(super) fn add(&mut self, fault: Fault, node: Option<NodeId>) -> Result<usize, String> {
        if self.0.len() == FAULTS_MAX {
            return Err(format!("a cluster has at most {FAULTS_MAX} faults"));
        }
        self.0.push(Fault { node, ..fault });
        Ok(self.0.len())
    }

    /// The keys of the APIs for which nodes have to ask.
    pub(super) fn api_keys(&self) -> Vec<i16> {
        let active = self.0.iter().filter(|fault| !fault.is_used_up());
        let mut keys: Vec<i16> = active.map(|fault| fault.api as i16).collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// Answers the question of a node about a request, and counts the fault.
    pub(super) fn fire(
        &mut self,
        node: NodeId,
        api_key: i16,
        client_id: &str,
        is_complete: bool,
    ) -> Option<Effect> {
        let oldest = self.0.iter_mut().find(|fault| {
            !fault.is_used_up()
                && fault.api as i16 == api_key
                && fault.node.is_none_or(|only| only == node)
                && fault.client_id.as_deref().is_none_or(|only| only == client_id)
        });
        let fault = oldest.filter(|fault| fault.is_after == is_complete)?;
        fault.fired += 1;
        Some(fault.effect)
    }

    /// How often a fault has fired, and its count.
    pub(super) fn progress(&self, number: NonZeroUsize) -> Result<(u32, u32), String> {
        let fault = self.0.get(number.get() - 1);
        fault.map(|it| (it.fired, it.count)).ok_or_else(|| format!("there is no fault {number}"))
    }

    /// A message for each fault that has not fired at all.
    pub(super) fn unfired(&self) -> impl Iterator<Item = String> {
        let unfired = self.0.iter().zip(1..).filter(|(fault, _)| fault.fired == 0);
        unfired.map(|(fault, number)| format!("fault {number} ({:?}) never fired", fault.api))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn matching_faults_fire_in_order_and_are_counted_over_all_nodes() {
        let mut faults = Faults::default();
        for (new, node) in [
            (json!({"api": "Produce", "do": "lose_response", "client": "shop", "count": 2}), None),
            (json!({"api": "Produce", "do": "error", "error": "CORRUPT_MESSAGE"}), None),
            (json!({"api": "Produce", "do": "delay_response", "delay_ms": 7}), Some(NodeId(2))),
            (json!({"api": "EndTxn", "do": "lose_response"}), None),
        ] {
            faults.add(Fault::new(&serde_json::from_value(new).unwrap()).unwrap(), node).unwrap();
        }
        for (node, client_id, before, after) in [
            (1, "shop", None, Some(Effect::LoseResponse)),
            (3, "shop", None, Some(Effect::LoseResponse)),
            (2, "shop", Some(Effect::Error { code: 2 }), None),
            (1, "shop", None, None),
            (2, "other", None, Some(Effect::DelayResponse { ms: 7 })),
            (2, "other", None, None),
        ] {
            assert_eq!(faults.fire(NodeId(node), 0, client_id, false), before);
            if before.is_none() {
                assert_eq!(faults.fire(NodeId(node), 0, client_id, true), after);
            }
        }
        assert_eq!(faults.api_keys(), [ApiKey::EndTxn as i16]);
        assert_eq!(faults.unfired().collect::<Vec<_>>(), ["fault 4 (EndTxn) never fired"]);
    }
}
