//! Compiles and matches the regular expressions of clients, on the blocking pool.
//!
//! This work has permits of its own, so that costly expressions delay only other expressions.

use std::ops::Deref;

use vltava_coordinator::patterns::{self, NamePattern, PatternError};

use super::run_cpu_bound;
use crate::context::RequestContext;

/// How many bytes of names are matched before other requests get their turn.
const TURN_BYTES: usize = 16 << 10;

pub(super) async fn compile(
    cx: &RequestContext,
    pattern: &str,
) -> Result<NamePattern, PatternError> {
    patterns::check_length(pattern)?;
    let pattern = pattern.to_owned();
    run_cpu_bound(&cx.shared.patterns, move || patterns::for_names(&pattern)).await
}

/// The entries whose names match, in their order.
pub(super) async fn matching<N, T>(
    cx: &RequestContext,
    pattern: &NamePattern,
    entries: Vec<(N, T)>,
) -> Vec<(N, T)>
where
    N: Deref<Target = str> + Send + 'static,
    T: Send + 'static,
{
    let (mut entries, mut matched) = (entries.into_iter(), Vec::new());
    while entries.len() > 0 {
        let pattern = pattern.clone();
        let turn = move || {
            let mut bytes = 0;
            while bytes < TURN_BYTES
                && let Some((name, value)) = entries.next()
            {
                bytes += name.len();
                if pattern.is_match(&name) {
                    matched.push((name, value));
                }
            }
            (entries, matched)
        };
        (entries, matched) = run_cpu_bound(&cx.shared.patterns, turn).await;
    }
    matched
}
