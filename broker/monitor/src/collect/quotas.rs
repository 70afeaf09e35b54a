//! The clients that quotas throttle.

use std::cmp::Reverse;

use vltava_access::Node;
use vltava_base::limits::quotas::ThrottledName;
use vltava_findings::quotas::{THROTTLED_CLIENTS_MAX, ThrottledClient};

/// Those that this node has delayed longest.
pub(super) fn throttled(node: &Node) -> Vec<ThrottledClient> {
    let mut all = node.quotas.throttled();
    all.sort_unstable_by_key(|(_, _, throttled)| Reverse(throttled.delayed));
    let clients = all.into_iter().take(THROTTLED_CLIENTS_MAX).map(|(key, set_for, throttled)| {
        let (user, client_id, address) = match &throttled.name {
            ThrottledName::Client { user, client_id } => (&**user, &**client_id, ""),
            ThrottledName::Address(address) => ("", "", address.as_str()),
            ThrottledName::Node => ("", "", ""),
        };
        ThrottledClient {
            quota: key.name().to_owned(),
            rate: throttled.rate,
            set_for: set_for.to_string(),
            user: user.to_owned(),
            client_id: client_id.to_owned(),
            address: address.to_owned(),
            times: throttled.times,
            delay_ms: throttled.delayed.as_millis() as i64,
            since_ms: throttled.since.as_millis() as i64,
        }
    });
    clients.collect()
}
