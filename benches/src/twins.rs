//! Statements over the events of [Nexmark](crate::nexmark), each with the same pipeline in Rust. Both write
//! the same values to the topic `results`.
//!
//! The Rust is what the guide teaches: `json()` with `get`, and `group_by` on whole records.

use std::time::Duration;

use serde::Serialize;
use vltava_streams::{
    Buffer, Json, JsonFormat, Raw, Record, Topology, json, raw, tumbling, utf8, within,
};

use crate::nexmark::Query;

/// The `grace` in [`OPTIONS`](crate::nexmark::OPTIONS).
const GRACE: Duration = Duration::from_secs(4);
const RESULTS: &str = "results";
const ERRORS: &str = "errors";

/// A statement, and the function that adds the same operators to a topology.
#[derive(Clone, Copy, Debug)]
pub struct Twin {
    /// The statement.
    pub query: Query,
    build: fn(&Topology),
}

/// All of them.
pub const TWINS: [Twin; 5] = [
    twin("filter", "SELECT auction, bidder, price FROM bid WHERE price > 10000", filter),
    twin("group", "SELECT count(*) AS bids, sum(price) AS total FROM bid GROUP BY auction", group),
    twin(
        "window",
        "SELECT count(*) AS bids, sum(price) AS total FROM TUMBLE(bid, dateTime, INTERVAL '10 seconds') \
         GROUP BY auction, window_end",
        window,
    ),
    twin(
        "lookup-join",
        "SELECT b.price, a.category FROM bid b JOIN TABLE(auction, read_first => true) a \
         ON b.auction = a._key",
        lookup_join,
    ),
    twin(
        "interval-join",
        "SELECT b.price, a.category FROM TIMED(auction, dateTime) a JOIN TIMED(bid, dateTime) b \
         ON b.auction = a.id AND b._time BETWEEN a._time AND a._time + INTERVAL '2 seconds'",
        interval_join,
    ),
];

const fn twin(name: &'static str, text: &'static str, build: fn(&Topology)) -> Twin {
    Twin { query: Query { name, note: "", text }, build }
}

impl Twin {
    /// The pipeline in Rust, with the name of the statement.
    pub fn topology(&self) -> Topology {
        let app = Topology::new(self.query.name);
        (self.build)(&app);
        app
    }
}

type Event<'a> = Record<'a, Raw, JsonFormat>;

#[derive(Serialize)]
struct Bid {
    auction: Option<i64>,
    bidder: Option<i64>,
    price: Option<i64>,
}

#[derive(Serialize)]
struct Totals {
    bids: i64,
    total: i64,
}

#[derive(Serialize)]
struct Priced {
    price: Option<i64>,
    category: Option<i64>,
}

fn number(object: Json<'_>, field: &str) -> Option<i64> {
    object.get(field).and_then(Json::as_i64)
}

fn auction_of(bid: Event<'_>, key: &mut Buffer) {
    key.text(bid.value.get("auction").map_or("", Json::text));
}

fn add_bid(totals: Option<Json<'_>>, bid: Json<'_>, out: &mut Buffer) {
    let before = |field| totals.and_then(|totals| number(totals, field)).unwrap_or(0);
    let price = number(bid, "price").unwrap_or(0);
    out.json(&Totals { bids: before("bids") + 1, total: before("total") + price });
}

fn write_priced(bid: Json<'_>, auction: Json<'_>, out: &mut Buffer) {
    out.json(&Priced { price: number(bid, "price"), category: number(auction, "category") });
}

fn filter(app: &Topology) {
    app.stream("bid", (raw(), json()))
        .filter(|bid| number(bid.value, "price") > Some(10_000))
        .map_values(json(), |bid, out| {
            let [auction, bidder, price] =
                ["auction", "bidder", "price"].map(|field| number(bid.value, field));
            out.json(&Bid { auction, bidder, price });
        })
        .to(RESULTS);
}

fn group(app: &Topology) {
    app.stream("bid", (raw(), json()))
        .group_by("by-auction", utf8(), auction_of)
        .aggregate("totals", json(), |totals, bid, out| add_bid(totals, bid.value, out))
        .to(RESULTS);
}

fn window(app: &Topology) {
    app.stream("bid", (raw(), json()))
        .timed("bid-time", GRACE, |bid| bid.value.time("dateTime"))
        .rejects_to(ERRORS)
        .group_by("by-auction", utf8(), auction_of)
        .window(tumbling(Duration::from_secs(10)))
        .aggregate("totals", json(), |totals, bid, out| add_bid(totals, bid.value, out))
        .to(RESULTS);
}

fn lookup_join(app: &Topology) {
    let auctions = app.table("auction", (utf8(), json())).read_first();
    app.stream("bid", (raw(), json()))
        .group_by("by-auction", utf8(), auction_of)
        .join(&auctions, json(), |bid, auction, out| write_priced(bid.value, auction, out))
        .to(RESULTS);
}

fn interval_join(app: &Topology) {
    let bids = app
        .stream("bid", (raw(), json()))
        .timed("bid-time", GRACE, |bid| bid.value.time("dateTime"))
        .rejects_to(ERRORS)
        .group_by("by-auction", utf8(), auction_of);
    let after = within(Duration::from_secs(2)).before(Duration::ZERO);
    app.stream("auction", (utf8(), json()))
        .timed("auction-time", GRACE, |auction| auction.value.time("dateTime"))
        .rejects_to(ERRORS)
        .repartition("by-id")
        .join_within("pairs", bids, after, json(), |_, auction, bid, out| {
            write_priced(bid, auction, out);
        })
        .to(RESULTS);
}
