//! Common to the group handlers: waiting for the coordinator, and conversion between its types and the wire
//! format.

use std::net::IpAddr;
use std::time::Duration;

use vltava_coordinator::group::client::Client;
use vltava_coordinator::group::ids::Text;
use vltava_coordinator::group::request::ByTopic;
use vltava_coordinator::group::response::Rejection;
use vltava_coordinator::group::{GroupResponse, GroupShard};
use vltava_metadata::security::Operation;
use vltava_node::coordinator::context::Response;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::messages::{Encodable, HeaderVersion, StrBytes};

use crate::connection::Stage;
use crate::context::RequestContext;

/// For requests that wait for other members. The coordinator has its own timeouts for them.
pub(super) const NO_TIMEOUT: Duration = Duration::MAX;
/// An error message can quote ids of 32 KiB, but clients cannot decode a longer string than that.
const MESSAGE_CHARS_MAX: usize = 2_000;

/// The rest of a request that the coordinator has already decided. The connection's next overlapping request
/// may start meanwhile. The request is dropped if the client closes the connection, and fails if the server
/// shuts down or `timeout` expires.
pub(super) fn park<R: Encodable + HeaderVersion>(
    cx: RequestContext,
    response: Result<Response<GroupShard>, ErrorCode>,
    timeout: Duration,
    respond: impl FnOnce(&RequestContext, GroupResponse) -> R + Send + 'static,
) -> Stage {
    let reply = |cx: &RequestContext, response| cx.reply(&respond(cx, response));
    let parked = match response {
        Ok(Response::Deferred(deferred)) => deferred,
        Ok(Response::Ready(response)) => return Stage::Done(reply(&cx, response)),
        Err(code) => return Stage::Done(reply(&cx, GroupResponse::Failed(code))),
    };
    Stage::Ordered(Box::pin(async move {
        let response = tokio::select! {
            biased;
            response = parked => response.unwrap_or_else(GroupResponse::Failed),
            () = cx.client.ended() => return cx.silence(),
            () = cx.shutdown.requested() => GroupResponse::Failed(ErrorCode::NotCoordinator),
            () = tokio::time::sleep(timeout) => {
                GroupResponse::Failed(ErrorCode::CoordinatorNotAvailable)
            }
        };
        reply(&cx, response)
    }))
}

/// The response to a request that has waited for other members, unless the client has lost its permission on
/// the group meanwhile.
pub(super) fn if_still_authorized(
    cx: &RequestContext,
    group_id: &str,
    response: GroupResponse,
) -> GroupResponse {
    if matches!(response, GroupResponse::Failed(_)) {
        return response;
    }
    cx.group(Operation::Read, group_id).map_or_else(GroupResponse::Failed, |_| response)
}

/// Waits for the response to a request that does not depend on other members. An error of the coordinator
/// becomes a response as well.
pub(super) async fn await_response(
    response: Result<Response<GroupShard>, ErrorCode>,
) -> GroupResponse {
    match response {
        Ok(response) => response.wait().await.unwrap_or_else(GroupResponse::Failed),
        Err(code) => GroupResponse::Failed(code),
    }
}

/// The error code for a response that is not of the expected kind.
pub(super) fn failure(response: &GroupResponse) -> ErrorCode {
    match response {
        GroupResponse::Failed(code) => *code,
        GroupResponse::Rejected(rejection) => rejection.error,
        // Does not happen: the shard's response matches the request.
        _ => ErrorCode::UnknownServerError,
    }
}

/// The result of a request for the audit log: its first error, unless something has succeeded.
pub(super) fn any_succeeded(codes: impl IntoIterator<Item = ErrorCode>) -> Result<(), ErrorCode> {
    let telling = codes.into_iter().min_by_key(|code| *code != ErrorCode::None);
    telling.filter(|code| *code != ErrorCode::None).map_or(Ok(()), Err)
}

/// Names each partition for the audit log, as `orders-0` followed by its `suffix`.
pub(super) fn listed<T>(
    topics: &[ByTopic<T>],
    suffix: fn(&T) -> String,
) -> impl Iterator<Item = String> {
    topics.iter().flat_map(move |ByTopic { name, partitions, .. }| {
        partitions.iter().map(move |(index, it)| format!("{name}-{index}{}", suffix(it)))
    })
}

/// The client, as stored in the group.
pub(super) fn client(cx: &RequestContext) -> Client {
    Client { id: Text::from(cx.client_id.as_deref().unwrap_or("")), host: host(cx.peer.ip()) }
}

/// Formats an address as Java does if it has no host name: `/127.0.0.1`, `/0:0:0:0:0:0:0:1`.
fn host(ip: IpAddr) -> Text {
    let text = match ip.to_canonical() {
        IpAddr::V4(ip) => format!("/{ip}"),
        IpAddr::V6(ip) => {
            let groups = ip.segments().map(|segment| format!("{segment:x}"));
            format!("/{}", groups.join(":"))
        }
    };
    Text::from(text)
}

/// The error of a response that is not of the expected kind, and its message.
pub(super) fn rejection(response: GroupResponse) -> Rejection {
    match response {
        GroupResponse::Rejected(rejection) => rejection,
        other => {
            let error = failure(&other);
            Rejection { error, message: error.to_string() }
        }
    }
}

pub(super) fn short_message(message: &str) -> String {
    message.chars().take(MESSAGE_CHARS_MAX).collect()
}

pub(super) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Copies a string, so that it does not keep the frame in memory.
pub(super) fn copied<T: for<'a> From<&'a str>>(text: Option<&StrBytes>) -> Option<T> {
    text.map(|text| T::from(text.as_str()))
}

/// The result of each partition of a request, in the order of the request. Some are decided before the shard
/// is asked; the shard decides the others.
#[derive(Debug)]
pub(super) struct Outcomes {
    /// For each topic and partition: the result, or `None` if the shard decides.
    topics: Vec<Vec<Option<ErrorCode>>>,
}

impl Outcomes {
    pub(super) fn new() -> Self {
        Self { topics: Vec::new() }
    }

    /// The same error for all partitions; `topics` gives the number of partitions of each topic.
    pub(super) fn rejected(topics: impl Iterator<Item = usize>, code: ErrorCode) -> Self {
        Self { topics: topics.map(|partitions| vec![Some(code); partitions]).collect() }
    }

    pub(super) fn push(&mut self, partitions: Vec<Option<ErrorCode>>) {
        self.topics.push(partitions);
    }

    /// Fills in the shard's results, which are in the order in which the partitions were passed to it.
    pub(super) fn merge(self, results: Vec<ByTopic<ErrorCode>>) -> Vec<Vec<ErrorCode>> {
        let mut results = results.into_iter().flat_map(|topic| topic.partitions);
        let mut merge = |decided: Option<ErrorCode>| {
            decided.unwrap_or_else(|| {
                results.next().map_or(ErrorCode::UnknownServerError, |(_, code)| code)
            })
        };
        let topics = self.topics.into_iter();
        topics.map(|partitions| partitions.into_iter().map(&mut merge).collect()).collect()
    }

    /// Sets one error for all partitions that the shard should have decided.
    pub(super) fn fail(self, code: ErrorCode) -> Vec<Vec<ErrorCode>> {
        let fail = |partitions: Vec<Option<ErrorCode>>| {
            partitions.into_iter().map(|decided| decided.unwrap_or(code)).collect()
        };
        self.topics.into_iter().map(fail).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_formatted_as_in_java() {
        for (ip, expected) in [
            ("127.0.0.1", "/127.0.0.1"),
            ("::ffff:10.0.0.7", "/10.0.0.7"),
            ("::1", "/0:0:0:0:0:0:0:1"),
            ("fe80::a:bc", "/fe80:0:0:0:0:0:a:bc"),
        ] {
            assert_eq!(&*host(ip.parse().unwrap()), expected);
        }
    }
}
