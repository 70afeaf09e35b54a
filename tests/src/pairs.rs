//! A pipeline that joins two streams, for tests of where their replicas are.

use std::time::Duration;

use vltava_streams::{Topology, utf8, within};

/// The topology's name.
pub const PAIRS: &str = "pairs";
/// Its inputs.
pub const BILLS: &str = "bills";
pub const PAYMENTS: &str = "payments";
/// Its output: for each bill and payment with one key, `<bill>+<payment>`.
pub const PAID: &str = "paid";

/// Joins bills and payments that are at most an hour apart.
pub fn topology() -> Topology {
    let t = Topology::new(PAIRS);
    let (bills, payments) =
        (t.stream(BILLS, (utf8(), utf8())), t.stream(PAYMENTS, (utf8(), utf8())));
    let near = within(Duration::from_hours(1));
    let paid = bills.join_within("met", payments, near, utf8(), |_, bill, payment, out| {
        write!(out, "{bill}+{payment}");
    });
    paid.to(PAID);
    t
}
