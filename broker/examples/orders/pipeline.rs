//! The topology that processes orders.
//!
//! ```text
//! HTTP ─> orders.in ─ receive ─┬─> orders ─┬─ split ──> items.<category>
//!                              │           ├─ ship ───> orders.to-ship, orders.later
//!                              │           ├─ remind ─> orders.again, alarms
//!                              │           ├─ count ──> revenue, customers ──> a database
//!                              │           ├─ watch ──> alarms
//!                              │           └─ learn ──> together, groups
//!                              └─ rejected ─> orders.invalid
//! ```
//!
//! Orders that arrive over HTTP are sealed before they are written, and only `receive` opens them. All later
//! steps see only a token of the card, which is equal for equal cards.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use vltava_streams::{
    Event, Excess, Json, Keys, OnFault, Parsed, Reject, Timestamp, Topology, int64, json, k_means,
    per_second, raw, rules, tumbling, typed, utf8,
};

/// The topic of incoming orders. Records are deleted once they are read.
pub(crate) const INCOMING: &str = "orders.in";
/// Rejected orders: sealed, with the reason in a header.
pub(crate) const INVALID: &str = "orders.invalid";
/// Each valid order, once.
pub(crate) const ORDERS: &str = "orders";
/// Keys of the orders that the warehouse has confirmed, as JSON, since they arrive over HTTP.
pub(crate) const CONFIRMED: &str = "orders.confirmed";
/// Alarms that need an operator's attention.
pub(crate) const ALARMS: &str = "alarms";
/// Cents a minute for each category.
pub(crate) const REVENUE: &str = "revenue";
/// What each customer has bought so far.
pub(crate) const CUSTOMERS: &str = "customers";
/// Products that are bought together.
pub(crate) const TOGETHER: &str = "together";
/// Customers that are alike.
pub(crate) const GROUPS: &str = "groups";
/// The prefix of the topics for items. The item's category completes the name.
pub(crate) const ITEMS: &str = "items.";

/// The deduplication window of orders.
const KNOWN: Duration = Duration::from_mins(10);
/// How long the warehouse may take before an order is sent to it again, and how often it is sent.
pub(crate) const CONFIRMED_WITHIN: Duration = Duration::from_secs(30);
pub(crate) const ATTEMPTS: u32 = 3;
/// Orders that each partition may send to the warehouse a second.
const SHIPPED_A_SECOND: u32 = 5_000;
/// The maximum number of items in an order.
const ITEMS_MAX: usize = 1_000;
const CARD_DIGITS: usize = 16;

/// A validated order.
#[derive(Clone, Deserialize, Serialize, Debug)]
pub(crate) struct Order {
    pub(crate) id: String,
    pub(crate) customer: String,
    pub(crate) card_token: String,
    pub(crate) items: Vec<Item>,
}

#[derive(Clone, Deserialize, Serialize, Debug)]
pub(crate) struct Item {
    pub(crate) sku: String,
    pub(crate) category: String,
    pub(crate) cents: i64,
}

impl Order {
    fn cents(&self) -> i64 {
        self.items.iter().map(|item| item.cents).sum()
    }
}

/// The totals of a customer.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, Debug)]
pub(crate) struct Customer {
    pub(crate) orders: i64,
    pub(crate) items: i64,
    pub(crate) cents: i64,
}

/// Builds the topology that the module's documentation shows.
pub(crate) fn topology(keys: &Keys) -> Topology {
    let app = Topology::new("orders").on_fault(OnFault::DeadLetter("orders.failed".to_owned()));
    receive(&app, keys);
    split(&app);
    ship(&app);
    remind(&app);
    count(&app);
    watch(&app);
    learn(&app);
    app
}

/// Emits each valid order once, with its card sealed. Invalid orders go to another topic, sealed as a whole.
fn receive(app: &Topology, keys: &Keys) {
    let sealing = keys.clone();
    app.drain(INCOMING, (raw(), raw()))
        .named("door")
        .try_map(json(), move |order, out| {
            let opened = order.value.and_then(|it| sealing.open(std::str::from_utf8(it).ok()?));
            let order = opened.as_deref().map(str::as_bytes).or(order.value);
            sealing.seal_fields(check(order)?, &["card"], out)
        })
        .seal_rejects(keys)
        .rejects_to(INVALID)
        .named("receive")
        // A resent order may arrive in another partition.
        .group_by("by-id", utf8(), |order, key| {
            key.text(&order.value.get("id").and_then(Json::as_str).unwrap_or_default());
        })
        .dedup("known", KNOWN, |order, id| id.text(order.key))
        .to(ORDERS);
}

/// Validates an order. An error names the field, and never its content.
fn check(order: Option<&[u8]>) -> Result<Json<'_>, Reject> {
    let order = order.ok_or_else(|| Reject::new("there is no order"))?;
    let order = Json::checked(order).map_err(|error| Reject::new(error.to_string()))?;
    let text = |name: &str| {
        let field = order.get(name).ok_or_else(|| Reject::new(format!("{name} is missing")))?;
        field.as_str().ok_or_else(|| Reject::new(format!("{name} is not a string")))
    };
    let card = text("card")?;
    if card.len() != CARD_DIGITS || !card.bytes().all(|digit| digit.is_ascii_digit()) {
        return Err(Reject::new("card is not a card number"));
    }
    if text("id")?.is_empty() || text("customer")?.is_empty() {
        return Err(Reject::new("id or customer is empty"));
    }
    let items = order.get("items").ok_or_else(|| Reject::new("items is missing"))?;
    match items.items().take(ITEMS_MAX + 1).count() {
        0 => return Err(Reject::new("there are no items")),
        1..=ITEMS_MAX => {}
        _ => return Err(Reject::new("there are too many items")),
    }
    for item in items.items() {
        if item.get("cents").and_then(Json::as_i64).is_none_or(|cents| cents <= 0) {
            return Err(Reject::new("an item has no price"));
        }
        if ["sku", "category"].iter().any(|name| item.get(name).and_then(Json::as_str).is_none()) {
            return Err(Reject::new("an item has no sku or no category"));
        }
    }
    Ok(order)
}

/// Routes each item to the topic of its category. Categories beyond the first hundred use one common topic.
fn split(app: &Topology) {
    app.stream(ORDERS, (utf8(), typed::<Order>()))
        .flat_map((utf8(), typed::<Item>()), |order, out| {
            for item in order.value.get().items {
                out.emit_with(|key, value| {
                    key.text(order.key);
                    value.json(&item);
                });
            }
        })
        .named("split")
        .to_each_of(100, "items-of-others", |item, topic| {
            topic.push_str(ITEMS);
            topic.push_str(&item.value.get().category);
        });
}

/// Limits the rate to what the warehouse accepts; the backlog waits in its own topic.
fn ship(app: &Topology) {
    app.stream(ORDERS, (utf8(), json()))
        .rate_limit("to-the-warehouse", per_second(SHIPPED_A_SECOND), Excess::To("orders.later"))
        .to("orders.to-ship");
}

/// An order that waits for the warehouse.
#[derive(Clone, Deserialize, Serialize, Debug)]
struct Waiting {
    /// How often it was sent.
    sent: u32,
    order: String,
}

/// Resends an order that the warehouse does not confirm, a limited number of times.
fn remind(app: &Topology) {
    let confirmed = app.stream(CONFIRMED, (json(), raw())).group_by(
        "confirmed-by-id",
        utf8(),
        |confirmed, id| id.text(&confirmed.key.as_str().unwrap_or_default()),
    );
    let (again, given_up) = app
        .stream(ORDERS, (utf8(), raw()))
        .merge(confirmed)
        .process("unconfirmed", (utf8(), raw()), typed::<Waiting>(), |event, waiting, work| {
            let waiting = match (event, waiting.map(Parsed::get)) {
                (Event::Record(record), _) if record.source().topic.as_str() != ORDERS => None,
                (Event::Record(order), None) => {
                    let order = String::from_utf8_lossy(order.value.unwrap_or_default());
                    Some(Waiting { sent: 1, order: order.into_owned() })
                }
                (Event::Due(id), Some(Waiting { sent, order })) if sent < ATTEMPTS => {
                    work.emit(Some(id.as_bytes()), Some(order.as_bytes()));
                    Some(Waiting { sent: sent + 1, order })
                }
                (Event::Due(id), Some(_)) => {
                    work.emit(Some(id.as_bytes()), None);
                    None
                }
                (Event::Record(_), Some(_)) | (Event::Due(_), None) => return,
            };
            let state = work.state();
            if let Some(waiting) = waiting {
                state.json(&waiting);
                let timeout_ms = CONFIRMED_WITHIN.as_millis() as i64;
                work.wake_at(Timestamp(work.now().0 + timeout_ms));
            }
        })
        .branch(|order| order.value.is_some());
    again.to("orders.again");
    given_up
        .map_values(utf8(), |order, out| {
            write!(out, "The warehouse never confirmed {}.", order.key);
        })
        .to(ALARMS);
}

/// Revenue a minute, final ten seconds after the minute, and what each customer has bought so far.
fn count(app: &Topology) {
    app.stream(ORDERS, (utf8(), typed::<Order>()))
        .flat_map((utf8(), int64()), |order, out| {
            for item in order.value.get().items {
                out.emit_with(|category, cents| {
                    category.text(&item.category);
                    cents.int64(item.cents);
                });
            }
        })
        .repartition("by-category")
        .window(tumbling(Duration::from_mins(1)).grace(Duration::from_secs(10)))
        .late_to("items.late")
        .aggregate("cents-a-minute", int64(), |sum, cents, out| {
            out.int64(sum.unwrap_or(0) + cents.value);
        })
        .map((utf8(), json()), |revenue, key, value| {
            let minute = revenue.window().map_or(0, |window| window.start.0);
            let (category, cents) = (revenue.key, revenue.value);
            write!(key, "{category}/{minute}");
            let revenue = serde_json::json!({
                "category": category, "minute": minute, "cents": cents,
            });
            value.json(&revenue);
        })
        .to(REVENUE);

    app.stream(ORDERS, (utf8(), typed::<Order>()))
        .group_by("by-customer", utf8(), |order, key| key.text(&order.value.get().customer))
        .aggregate("bought", typed::<Customer>(), |customer, order, out| {
            let order = order.value.get();
            let mut customer = customer.map_or_default(Parsed::get);
            customer.orders += 1;
            customer.items += order.items.len() as i64;
            customer.cents += order.cents();
            out.json(&customer);
        })
        .to(CUSTOMERS);
}

/// Raises an alarm after thirty seconds without orders, and for a card with a fraud pattern.
fn watch(app: &Topology) {
    app.stream(ORDERS, (utf8(), raw()))
        // One heartbeat per second from each partition, all to the same key.
        .select_key(utf8(), |_| "the shop")
        .suppress("pulse", Duration::from_secs(1))
        .repartition("pulses")
        .silence("quiet", Duration::from_secs(30))
        .map_values(utf8(), |_, out| out.text("No orders have come for 30 seconds."))
        .to(ALARMS);

    app.stream(ORDERS, (utf8(), typed::<Order>()))
        .group_by("by-card", utf8(), |order, key| key.text(&order.value.get().card_token))
        .pattern(
            "fraud",
            |step| {
                let probe = step("probe").when(|order| order.value.get().cents() < 200);
                let burst = step("burst").when(|order| order.value.get().cents() > 50_000);
                probe.followed_by(burst.times(3)).within(Duration::from_mins(10))
            },
            utf8(),
            |found, out| {
                let Some(last) = found.last("burst") else { return };
                let cents: i64 = found.all("burst").map(|order| order.value.get().cents()).sum();
                write!(
                    out,
                    "The card of {} paid a tiny amount, and then {} in three orders.",
                    last.value.get().customer,
                    cents / 100
                );
            },
        )
        .to(ALARMS);
}

/// Finds products that are bought together, and clusters similar customers.
fn learn(app: &Topology) {
    app.stream(ORDERS, (utf8(), typed::<Order>()))
        .window(tumbling(Duration::from_mins(1)))
        .association_rules("bought-together", rules(), |order, items| {
            for item in order.value.get().items {
                items.add(&item.sku);
            }
        })
        .to(TOGETHER);

    app.stream(CUSTOMERS, (utf8(), typed::<Customer>()))
        .clusters("alike", k_means(3), ["items an order", "cents an item"], |customer| {
            let Customer { orders, items, cents } = customer.value.get();
            [items as f64 / orders as f64, (cents as f64 / items as f64).ln()]
        })
        .to(GROUPS);
}
