//! A simulated shop: customers, their purchases, and injected anomalies. The same seed generates the same
//! orders. The anomalies are recorded, so that the pipeline's results can be checked against them.

use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};

use crate::pipeline::{CONFIRMED, Customer, INCOMING};

/// Customer types: how many items they buy, of which categories, and at which prices.
const KINDS: [(usize, [&str; 2], i64); 3] =
    [(1, ["books", "music"], 1_200), (2, ["games", "music"], 6_000), (6, ["toys", "books"], 2_500)];
const CUSTOMERS: usize = 300;
const SKUS: usize = 40;
/// Customers who buy the first of these products often buy the second one, too.
pub(crate) const TOGETHER: (&str, &str) = ("games-7", "music-7");
/// One order in this many starts a burst on a stolen card, is invalid, is duplicated, or is lost in the
/// warehouse.
const FRAUD: u32 = 2_000;
const INVALID: u32 = 50;
const TWICE: u32 = 100;
const FORGOTTEN: u32 = 500;

/// A message that the shop sends.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Message {
    pub(crate) topic: &'static str,
    pub(crate) key: String,
    pub(crate) value: Value,
}

/// The expected results for the generated orders.
#[derive(Clone, Default, Debug)]
pub(crate) struct Planted {
    /// Valid orders, each once.
    pub(crate) orders: u64,
    pub(crate) invalid: u64,
    pub(crate) twice: u64,
    /// Cents by category and minute (its first millisecond).
    pub(crate) revenue: BTreeMap<(String, i64), i64>,
    pub(crate) customers: BTreeMap<String, Customer>,
    /// The customers whose cards were stolen.
    pub(crate) frauds: BTreeSet<String>,
    /// Orders that the warehouse has lost.
    pub(crate) forgotten: BTreeSet<String>,
}

/// Generates a reproducible sequence of orders with injected anomalies.
pub(crate) struct Generator {
    random: ChaCha8Rng,
    /// Microseconds between two orders, on average.
    pause_us: i64,
    /// The time of the next order, in microseconds.
    next_us: i64,
    /// Pending messages of earlier orders, by their time in milliseconds.
    later: BTreeMap<(i64, u64), Message>,
    numbers: u64,
    planted: Planted,
}

impl Generator {
    /// Generates orders from `seed`, at an average rate per second, starting at `begin_ms`.
    pub(crate) fn new(seed: u64, rate: u64, begin_ms: i64) -> Self {
        Self {
            random: ChaCha8Rng::seed_from_u64(seed),
            pause_us: (1_000_000 / rate.max(1)) as i64,
            next_us: begin_ms * 1_000,
            later: BTreeMap::new(),
            numbers: 0,
            planted: Planted::default(),
        }
    }

    /// The expected results for the orders so far.
    pub(crate) fn planted(&self) -> &Planted {
        &self.planted
    }

    /// The next message, and its time in milliseconds.
    pub(crate) fn next(&mut self) -> (i64, Message) {
        loop {
            let first = self.later.first_entry();
            if let Some(first) = first.filter(|first| first.key().0 * 1_000 <= self.next_us) {
                let ((at, _), message) = first.remove_entry();
                return (at, message);
            }
            let at = self.next_us / 1_000;
            self.next_us += self.random.random_range(0..=2 * self.pause_us);
            self.order(at);
        }
    }

    /// The pending messages of the orders so far, without new orders.
    pub(crate) fn rest(&mut self) -> impl Iterator<Item = (i64, Message)> {
        std::mem::take(&mut self.later).into_iter().map(|((at, _), message)| (at, message))
    }

    fn send(&mut self, at: i64, topic: &'static str, key: &str, value: Value) {
        self.numbers += 1;
        self.later.insert((at, self.numbers), Message { topic, key: key.to_owned(), value });
    }

    /// Generates an ordinary purchase.
    fn order(&mut self, at: i64) {
        let customer = self.random.random_range(0..CUSTOMERS);
        if self.random.random_ratio(1, FRAUD) {
            return self.burst(at, customer);
        }
        let (items, categories, cents) = KINDS[customer % KINDS.len()];
        let mut skus = Vec::new();
        for _ in 0..self.random.random_range(1..=2 * items) {
            let category = categories[self.random.random_range(0..2)];
            let sku = format!("{category}-{}", self.random.random_range(0..SKUS));
            let has_companion = sku == TOGETHER.0 && self.random.random_ratio(2, 3);
            skus.push(sku);
            skus.extend(has_companion.then(|| TOGETHER.1.to_owned()));
        }
        let mut items = Vec::new();
        for sku in skus {
            let cents = self.random.random_range(cents / 2..cents * 3 / 2);
            let category = sku.split('-').next();
            items.push(json!({ "sku": sku, "category": category, "cents": cents }));
        }
        self.place(at, customer, &items);
    }

    /// Generates a fraud: a small test payment with a stolen card, then large orders.
    fn burst(&mut self, at: i64, customer: usize) {
        if !self.planted.frauds.insert(name(customer)) {
            return;
        }
        let phone = |cents: i64| [json!({ "sku": "phone", "category": "phones", "cents": cents })];
        self.place(at, customer, &phone(99));
        for purchase in 1..=3 {
            self.place(at + purchase * 2_000, customer, &phone(80_000 + purchase));
        }
    }

    fn place(&mut self, at: i64, customer: usize, items: &[Value]) {
        self.planted.orders += 1;
        let (id, name) = (format!("order-{}", self.planted.orders), name(customer));
        let bought = self.planted.customers.entry(name.clone()).or_default();
        bought.orders += 1;
        for item in items {
            let cents = item["cents"].as_i64().unwrap_or(0);
            let category = item["category"].as_str().unwrap_or_default().to_owned();
            *self.planted.revenue.entry((category, at - at % 60_000)).or_default() += cents;
            bought.items += 1;
            bought.cents += cents;
        }
        let card = card(customer);
        let order = json!({ "id": id, "customer": name, "card": card, "items": items });
        if self.random.random_ratio(1, INVALID) {
            // The order is rejected, and then sent again, corrected, under the same id.
            let mut wrong = order.clone();
            match self.random.random_range(0..4) {
                0 => wrong["card"] = json!(4111),
                1 => wrong["items"] = json!([]),
                2 => wrong["items"][0]["cents"] = json!(-5),
                _ => wrong["customer"] = json!(null),
            }
            self.planted.invalid += 1;
            self.send(at, INCOMING, &id, wrong);
        }
        self.send(at, INCOMING, &id, order.clone());
        if self.random.random_ratio(1, TWICE) {
            self.planted.twice += 1;
            self.send(at + 5, INCOMING, &id, order);
        }
        if self.random.random_ratio(1, FORGOTTEN) {
            self.planted.forgotten.insert(id);
        } else {
            let after = self.random.random_range(500..5_000);
            self.send(at + after, CONFIRMED, &id, json!("shipped"));
        }
    }
}

fn name(customer: usize) -> String {
    format!("customer-{customer}")
}

/// A customer's card: 16 digits.
pub(crate) fn card(customer: usize) -> String {
    format!("4{:015}", customer * 7_919 + 1)
}
