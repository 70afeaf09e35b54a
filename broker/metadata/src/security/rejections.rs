//! Limits how often rejected requests are logged. A client without the necessary permission tries again and
//! again, but causes only one log line per minute. Each user has a limit of its own, so that one cannot hide
//! the rejections of others.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const WINDOW: Duration = Duration::from_mins(1);
/// The maximum number of different lines per user and minute, because a client may name any number of topics.
const LINES_MAX: usize = 100;
/// The longest name in a line.
const NAME_BYTES_MAX: usize = 255;

/// Limits the log lines about denied requests to one per minute for each distinct denial.
#[derive(Debug, Default)]
pub struct Rejections(Mutex<Counts>);

/// What to log about a rejection.
#[derive(Debug, PartialEq, Eq)]
pub enum Report {
    Nothing,
    /// The rejection, and how often it happened since its last line.
    Rejection(String, u64),
    /// That the user's other rejections are not logged in this minute.
    LimitReached,
}

#[derive(Debug, Default)]
struct Counts {
    began: Option<Instant>,
    /// By user, in this minute and in the last one. Only users that exist can log in, so they are bounded.
    now: BTreeMap<String, UserCounts>,
    before: BTreeMap<String, UserCounts>,
}

#[derive(Debug, Default)]
struct UserCounts {
    /// How often each line was repeated after it was logged.
    repeats: BTreeMap<String, u64>,
    is_over_limit: bool,
}

impl Rejections {
    pub const fn new() -> Self {
        Self(Mutex::new(Counts { began: None, now: BTreeMap::new(), before: BTreeMap::new() }))
    }

    /// Counts a rejection of a user. `describe` is not called once the user is over the limit.
    pub fn count(&self, user: &str, now: Instant, describe: impl FnOnce() -> String) -> Report {
        let counts = &mut *self.0.lock();
        if counts.began.is_none_or(|began| now.duration_since(began) >= WINDOW) {
            counts.began = Some(now);
            counts.before = std::mem::take(&mut counts.now);
        }
        let own = counts.now.entry(user.to_owned()).or_default();
        if own.is_over_limit {
            return Report::Nothing;
        }
        let what = describe();
        if let Some(repeats) = own.repeats.get_mut(&what) {
            *repeats += 1;
            return Report::Nothing;
        }
        if own.repeats.len() >= LINES_MAX {
            own.is_over_limit = true;
            return Report::LimitReached;
        }
        let before = counts.before.get_mut(user).and_then(|own| own.repeats.remove(&what));
        own.repeats.insert(what.clone(), 0);
        Report::Rejection(what, 1 + before.unwrap_or(0))
    }
}

/// The name of a resource, shortened for a line about a rejection.
pub fn shortened(name: &str) -> Cow<'_, str> {
    if name.len() <= NAME_BYTES_MAX {
        return name.into();
    }
    format!("{}…", &name[..name.floor_char_boundary(NAME_BYTES_MAX)]).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_rejection_is_logged_once_a_minute() {
        let rejections = Rejections::new();
        let start = Instant::now();
        let times = |what: &str, now| match rejections.count("bob", now, || what.to_owned()) {
            Report::Rejection(_, times) => times,
            _ => 0,
        };
        assert_eq!(["a", "a", "b", "a"].map(|what| times(what, start)), [1, 0, 1, 0]);
        assert_eq!(["a", "a", "b", "c"].map(|what| times(what, start + WINDOW)), [3, 0, 1, 1]);
    }

    #[test]
    fn user_over_the_limit_does_not_hide_others() {
        let rejections = Rejections::new();
        let now = Instant::now();
        for at in 0..LINES_MAX {
            assert_eq!(
                rejections.count("eve", now, || at.to_string()),
                Report::Rejection(at.to_string(), 1)
            );
        }
        assert_eq!(rejections.count("eve", now, || "more".into()), Report::LimitReached);
        assert_eq!(rejections.count("eve", now, || unreachable!()), Report::Nothing);
        assert_eq!(rejections.count("bob", now, || "0".into()), Report::Rejection("0".into(), 1));
    }

    #[test]
    fn long_name_is_shortened() {
        assert_eq!(shortened("orders"), "orders");
        assert_eq!(shortened(&"ř".repeat(15_000)), "ř".repeat(127) + "…");
    }
}
