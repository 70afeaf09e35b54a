//! Clients that send false data, stall, flood the broker and disconnect, over raw sockets.
//!
//! After every test, the broker must still serve a well-behaved client, and use no more memory than
//! [`RESIDENT_BYTES_MAX`]. The expected error codes are Apache Kafka's: the same tests pass against it
//! (`VLTAVA_TEST_BOOTSTRAP=host:port`), except for limits that only this broker has.

mod changes;
mod costs;
mod fetch;
mod frames;
mod generated;
mod group_limits;
mod groups;
mod idempotence;
mod load;
mod lookups;
mod payloads;
mod produce;
mod sessions;
mod topics;
mod user_interfaces;

use vltava_tests::harness::{
    Broker, BrokerOptions, Failed, Need, Shared, Suite, Tested, good_client,
};

use crate::suite::BINARY;

/// The most resident memory of the broker during these tests. The largest object that a client can make it
/// hold is a frame of 100 MiB, and no test completes one.
const RESIDENT_BYTES_MAX: u64 = 512 << 20;

pub(super) fn add(suite: &mut Suite) {
    let shared = |tests_max| {
        Shared::new(tests_max, || Broker::start(BrokerOptions::new(BINARY)))
            .check_after_each_test(check_health)
    };
    suite.add_portable(|suite| {
        // Few at a time, so that the flooding tests do not slow down the others too much.
        let broker = &shared(2);
        frames::add(suite, broker);
        produce::add(suite, broker);
        idempotence::add(suite, broker);
        fetch::add(suite, broker);
        sessions::add(suite, broker);
        lookups::add(suite, broker);
        topics::add(suite, broker);
        payloads::add(suite, broker);
        group_limits::add(suite, broker);
        groups::add(suite, broker);
        load::add(suite, broker);
        user_interfaces::add(suite, broker);
        // One at a time, because the tests with bombs measure the memory of the whole broker.
        let broker = &shared(1);
        suite.add_with(broker, produce::gzip_bomb_is_bounded).takes(10, 80);
        suite.add_with(broker, produce::zstd_bomb_is_bounded).takes(10, 80);
        suite.add_with(broker, load::fetch_of_100_000_partitions_uses_bounded_memory).takes(10, 80);
        suite.add_with(broker, group_limits::disconnected_members_block_no_rebalance).takes(10, 80);
    });
    suite.add(idempotence::idle_producer_expires);
    suite.add(idempotence::transactional_id_outlives_its_producer_state).takes(3, 30);
    suite.add(idempotence::every_replica_describes_its_producers).takes(3, 50);
    suite.add(changes::too_many_changes_are_rejected);
    suite.add(changes::audit_details_are_bounded);
    suite.add(changes::missing_permission_is_reported_before_the_limit);
    costs::add(suite, &Shared::new(2, costs::start_broker));
    suite.add(generated::requests_without_permissions_are_bounded).extended().takes(50, 50);
    suite.add(generated::requests_with_permissions_are_bounded).takes(50, 50);
    suite.add(generated::postgres::messages_before_the_login_are_bounded).takes(3, 30);
    suite.add(generated::postgres::messages_of_a_session_are_bounded).takes(6, 90);
    suite.add(generated::postgres::statements_for_views_are_bounded).takes(3, 90);
    load::add_with_limits(suite);
    suite
        .add(load::thousands_of_idle_connections_use_bounded_memory)
        .needs(&[Need::OpenFiles(8_192)]);
}

/// Checks that the broker still serves a well-behaved client, and that its memory is bounded.
pub(super) fn check_health(broker: &Broker) -> Tested {
    good_client::check(broker.bootstrap()).map_err(|failed| {
        let message = failed.message().unwrap_or("no message");
        Failed::from(format!("a good client is not served: {message}"))
    })?;
    if let Some(resident) = broker.resident_bytes()? {
        assert!(resident <= RESIDENT_BYTES_MAX, "the broker holds {resident} bytes");
    }
    Ok(())
}
