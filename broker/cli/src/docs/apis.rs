//! Generates `kafka-apis.md` from the table of handlers.

use vltava_kafka::handlers::HANDLERS;
use vltava_protocol::api::KnownApi;

use super::{check_page, table};

#[test]
fn page_is_up_to_date() {
    let mut served = Vec::new();
    let mut missing = Vec::new();
    for known in (0..=i16::MAX).filter_map(KnownApi::find) {
        let key = known.key.to_string();
        let name = known.name.to_owned();
        match HANDLERS.iter().find(|handler| handler.api.key as i16 == known.key) {
            Some(handler) => served.push([
                key,
                name,
                versions(handler.api.min, handler.api.max),
                versions(known.min, known.max),
            ]),
            None => missing.push([key, name]),
        }
    }
    assert_eq!(served.len(), HANDLERS.len());
    let served = table(["key", "API", "versions", "Kafka 4.4 defines"], served);
    let missing = table(["key", "API"], missing);
    let page = format!(
        "# Kafka APIs

A client asks a broker which APIs and versions it serves, and uses the newest version that both support. The
last column includes versions that Kafka still marks as unstable.

## Served

The APIs of delegation tokens only [return an error](../develop/clients.md#not-supported).

{served}
## Not served

Many of these are used only between Kafka's own brokers and controllers. The others belong to
[features that are not supported](compatibility.md#not-supported).

{missing}"
    );
    check_page("kafka-apis.md", &page);
}

fn versions(min: i16, max: i16) -> String {
    if min == max { min.to_string() } else { format!("{min} to {max}") }
}
