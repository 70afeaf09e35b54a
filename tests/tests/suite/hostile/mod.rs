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

/// Tests that take many seconds.
const SLOW: &[&str] = &[
    "produce::gzip_bomb_is_bounded",
    "produce::zstd_bomb_is_bounded",
    "load::a_hundred_thousand_partitions_in_one_fetch",
    "group_limits::disconnected_members_block_no_rebalance",
];

pub(super) fn add(suite: &mut Suite) {
    // Few at a time, so that the flooding tests do not slow down the others too much.
    let broker = Shared::new(2, || Broker::start(BrokerOptions::new(BINARY)));
    // One at a time, because the tests with bombs measure the memory of the whole broker.
    let for_slow = Shared::new(1, || Broker::start(BrokerOptions::new(BINARY)));
    for (area, tests) in [
        ("frames", frames::TESTS),
        ("produce", produce::TESTS),
        ("idempotence", idempotence::TESTS),
        ("fetch", fetch::TESTS),
        ("sessions", sessions::TESTS),
        ("lookups", lookups::TESTS),
        ("topics", topics::TESTS),
        ("payloads", payloads::TESTS),
        ("group_limits", group_limits::TESTS),
        ("groups", groups::TESTS),
        ("load", load::TESTS),
        ("user_interfaces", user_interfaces::TESTS),
    ] {
        for &(name, test) in tests {
            let name = format!("{area}::{name}");
            let is_slow = SLOW.contains(&name.as_str());
            let broker = if is_slow { &for_slow } else { &broker };
            let test =
                suite.add_with(broker, &name, move |broker| attack(broker, test)).portable(true);
            if is_slow {
                test.system().takes(10, 80);
            }
        }
    }
    suite.add("idempotence::idle_producer_expires", idempotence::idle_producer_expires);
    suite.add_area("changes", |suite| {
        suite.add("too_many_are_refused", changes::too_many_are_refused);
        suite.add("audit_details_are_bounded", changes::audit_details_are_bounded);
        suite.add(
            "missing_right_is_reported_before_the_limit",
            changes::missing_right_is_reported_before_the_limit,
        );
    });
    let limited = Shared::new(2, costs::start_broker);
    for (name, test) in costs::TESTS {
        suite.add_with(&limited, &format!("costs::{name}"), test);
    }
    suite.add_area("generated", |suite| {
        suite
            .add("requests_without_rights_are_bounded", generated::without_rights)
            .system()
            .takes(50, 50);
        suite
            .add("requests_with_rights_are_bounded", generated::with_rights)
            .system()
            .takes(50, 50);
    });
    suite.add_area("load", |suite| {
        for (name, test) in load::WITH_LIMITS {
            suite.add(name, test).takes(5, 20);
        }
        suite
            .add("thousands_of_idle_connections", load::thousands_of_idle_connections)
            .needs(&[Need::OpenFiles(8_192)]);
    });
}

/// Runs a test, then checks that the broker still works.
fn attack(broker: &Broker, test: fn(&Broker) -> Tested) -> Tested {
    test(broker)?;
    good_client::check(broker.bootstrap()).map_err(|failed| {
        let message = failed.message().unwrap_or("no message");
        Failed::from(format!("a good client is not served: {message}"))
    })?;
    if let Some(resident) = broker.resident_bytes()? {
        assert!(resident <= RESIDENT_BYTES_MAX, "the broker holds {resident} bytes");
    }
    Ok(())
}
