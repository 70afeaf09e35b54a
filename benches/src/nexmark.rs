//! The events of the Nexmark benchmark, and its queries in our SQL.
//!
//! Persons put up auctions, and bid in them. Proportions, sizes and hot keys are the defaults of
//! <https://github.com/nexmark/nexmark>, but each kind of event has its own topic. The system tests also
//! compile this file, to compare the results of the queries with those of PostgreSQL.

use serde_json::json;

/// The options of each query as a pipeline. Nexmark's watermark has the same delay.
pub const OPTIONS: &str = "grace = '4 seconds'";
/// All topics. `side` is a table that does not change.
pub const TOPICS: [&str; 4] = ["side", "person", "auction", "bid"];

/// 2024-01-01T00:00:00Z
const YEAR_MS: u64 = 1_704_067_200_000;
const DAY_MS: u64 = 86_400_000;
/// The first event is two minutes before midnight, so that there are two days.
const START_MS: u64 = DAY_MS - 120_000;
/// A round of events has one person, then the auctions, and then bids.
const ROUND: u64 = 50;
const ROUND_AUCTIONS: u64 = 3;
const FIRST_ID: u64 = 1000;
/// Each id that is a multiple of this is hot until the next one.
const HOT_EVERY: u64 = 100;
const ACTIVE_PERSONS: u64 = 1000;
const OPEN_AUCTIONS: u64 = 100;
/// An event can refer to this many ids that do not exist yet.
const ID_LEAD: u64 = 10;
const CHANNELS: u64 = 10_000;
const SIDE_ROWS: u64 = 10_000;

/// A record with a JSON value.
#[derive(Debug)]
pub struct Event {
    /// One of [`TOPICS`].
    pub topic: &'static str,
    /// Its id. A bid has none.
    pub key: Option<String>,
    /// A JSON object.
    pub value: String,
    /// Its `dateTime`, in milliseconds since 1970.
    pub time: i64,
}

/// A query from a file, where it follows a line `-- q4: note`.
#[derive(Clone, Copy, Debug)]
pub struct Query {
    /// Such as `q4`.
    pub name: &'static str,
    /// The rest of that line.
    pub note: &'static str,
    /// The query, without a semicolon.
    pub text: &'static str,
}

impl Query {
    /// Nexmark's queries in our SQL.
    pub fn all() -> Vec<Self> {
        Self::parse(include_str!("nexmark/queries.sql"))
    }

    /// The queries of a file.
    pub fn parse(file: &'static str) -> Vec<Self> {
        let query = |part: &'static str| {
            let (head, text) = part.strip_prefix("-- ")?.split_once('\n')?;
            let (name, note) = head.split_once(':')?;
            Some(Self { name, note: note.trim(), text: text.trim_end().strip_suffix(';')? })
        };
        file.split("\n\n").filter_map(query).collect()
    }

    /// The topics that it reads.
    pub fn topics(&self) -> Vec<&'static str> {
        let is_read = |topic: &&str| {
            let mut uses =
                ["FROM ", "JOIN ", "TIMED(", "TABLE(", "TUMBLE(", "HOP(", "SESSION("].iter();
            uses.any(|before| self.text.contains(&format!("{before}{topic}")))
        };
        TOPICS.into_iter().filter(is_read).collect()
    }
}

/// The rows of the table `side`, older than all events.
pub fn side() -> impl Iterator<Item = Event> {
    (0..SIDE_ROWS).map(|id| Event {
        topic: "side",
        key: Some(id.to_string()),
        value: json!({ "id": id, "label": format!("label-{id}") }).to_string(),
        time: YEAR_MS.cast_signed(),
    })
}

/// The endless events of these topics, if those of all topics are `period_ms` apart. They are always the
/// same.
pub fn events(topics: &[&str], period_ms: u64) -> impl Iterator<Item = Event> {
    events_apart(topics.to_vec(), period_ms * 1000)
}

/// Like [`events`], with a period in microseconds. The times are still whole milliseconds.
pub fn events_apart(topics: Vec<&str>, period_us: u64) -> impl Iterator<Item = Event> {
    (0..u64::MAX).filter_map(move |number| {
        let topic = match number % ROUND {
            0 => "person",
            1..=ROUND_AUCTIONS => "auction",
            _ => "bid",
        };
        topics.contains(&topic).then(|| event(topic, number, period_us))
    })
}

fn event(topic: &'static str, number: u64, period_us: u64) -> Event {
    let mut random = Random(number);
    let at = START_MS + number * period_us / 1000;
    let newest_person = number / ROUND;
    let auctions = newest_person * ROUND_AUCTIONS + (number % ROUND).min(ROUND_AUCTIONS);
    let (id, mut value) = match topic {
        "person" => (Some(FIRST_ID + newest_person), random.person()),
        "auction" => {
            let length =
                1 + random.below(2 * OPEN_AUCTIONS * ROUND / ROUND_AUCTIONS * period_us / 1000);
            (Some(FIRST_ID + auctions - 1), random.auction(newest_person, at + length))
        }
        _ => (None, random.bid(newest_person, auctions - 1)),
    };
    if let Some(id) = id {
        value["id"] = id.into();
    }
    value["dateTime"] = instant(at).into();
    let key = id.map(|id| id.to_string());
    let time = (YEAR_MS + at).cast_signed();
    Event { topic, key, value: value.to_string(), time }
}

/// A time in January 2024, from the milliseconds since its start.
fn instant(ms: u64) -> String {
    let (day, hour, minute) = (1 + ms / DAY_MS, ms / 3_600_000 % 24, ms / 60_000 % 60);
    format!("2024-01-{day:02}T{hour:02}:{minute:02}:{:02}.{:03}Z", ms / 1000 % 60, ms % 1000)
}

/// The random numbers of one event (`SplitMix64`), so that it does not depend on which others are made.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        (mixed ^ mixed >> 31) % end
    }

    fn one_of<'a>(&mut self, words: &[&'a str]) -> &'a str {
        words[self.below(words.len() as u64) as usize]
    }

    /// About this many letters.
    fn letters(&mut self, length: u64) -> String {
        let length = length - length / 5 + self.below(2 * length / 5 + 1);
        (0..length).map(|_| char::from(b'a' + self.below(26) as u8)).collect()
    }

    /// From 100 to 100 million, with equally many of each magnitude.
    fn price(&mut self) -> u64 {
        let magnitude = 10_u64.pow(2 + self.below(6) as u32);
        magnitude + self.below(9 * magnitude)
    }

    /// One of the `active` newest ids once in `ratio` times, and otherwise the hot one.
    fn id(&mut self, newest: u64, active: u64, ratio: u64) -> u64 {
        let oldest = (newest + 1).saturating_sub(active);
        let any = oldest + self.below(newest + 1 - oldest + ID_LEAD);
        FIRST_ID + if self.below(ratio) == 0 { any } else { newest / HOT_EVERY * HOT_EVERY }
    }

    fn person(&mut self) -> serde_json::Value {
        let first = self.one_of(&["Ada", "Bo", "Cyril", "Dana", "Emil", "Hana", "Ivo", "Jitka"]);
        json!({
            "name": format!("{first} {}", self.letters(6)),
            "emailAddress": format!("{}@{}.com", self.letters(5), self.letters(4)),
            "creditCard": format!("{:016}", self.below(10_u64.pow(16))),
            "city": self.one_of(&["Phoenix", "Los Angeles", "Boise", "Portland", "Seattle"]),
            "state": self.one_of(&["AZ", "CA", "ID", "OR", "WA", "WY"]),
            "extra": self.letters(140),
        })
    }

    fn auction(&mut self, newest_person: u64, expires: u64) -> serde_json::Value {
        let initial = self.price();
        json!({
            "itemName": self.letters(11),
            "description": self.letters(50),
            "initialBid": initial,
            "reserve": initial + self.price(),
            "expires": instant(expires),
            "seller": self.id(newest_person, ACTIVE_PERSONS, 4),
            "category": 10 + self.below(5),
            "extra": self.letters(390),
        })
    }

    fn bid(&mut self, newest_person: u64, newest_auction: u64) -> serde_json::Value {
        const HOT: [&str; 4] = ["Google", "Facebook", "Baidu", "Apple"];
        let number = if self.below(2) == 0 { self.below(CHANNELS) } else { self.below(4) };
        let hot = HOT.get(number as usize);
        let mut own = Self(number);
        let path = [own.letters(4), own.letters(4), own.letters(4)].join("/");
        let has_id = hot.is_none() && own.below(10) > 0;
        let id = if has_id { format!("&channel_id={}", own.below(1 << 31)) } else { String::new() };
        json!({
            "auction": self.id(newest_auction, OPEN_AUCTIONS, 2),
            "bidder": self.id(newest_person, ACTIVE_PERSONS, 4),
            "price": self.price(),
            "channel": hot.map_or_else(|| format!("channel-{number}"), |hot| (*hot).to_owned()),
            "url": format!("https://www.nexmark.com/{path}/item.htm?query=1{id}"),
            "extra": self.letters(68),
        })
    }
}
