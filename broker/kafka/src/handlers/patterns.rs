//! Compiles and matches the regular expressions of clients, on the blocking pool.
//!
//! This work has permits of its own, so that costly expressions delay only other expressions.

use std::ops::Deref;

use vltava_base::resources::run_holding;
use vltava_coordinator::patterns::{self, Matcher, PatternError};

use crate::context::RequestContext;

pub(super) async fn compile(cx: &RequestContext, pattern: &str) -> Result<Matcher, PatternError> {
    patterns::check_length(pattern)?;
    let pattern = pattern.to_owned();
    let permit = cx.portion(&cx.shared.patterns).acquire(1).await;
    run_holding(permit, move || patterns::for_names(&pattern)).await
}

/// The entries whose names match, in their order.
pub(super) async fn matching<N, T>(
    cx: &RequestContext,
    mut pattern: Matcher,
    entries: Vec<(N, T)>,
) -> Result<Vec<(N, T)>, PatternError>
where
    N: Deref<Target = str> + Send + 'static,
    T: Send + 'static,
{
    let work = move || {
        let mut matched = Vec::new();
        for (name, value) in entries {
            if pattern.is_match(name.as_bytes())? {
                matched.push((name, value));
            }
        }
        Ok(matched)
    };
    let permit = cx.portion(&cx.shared.patterns).acquire(1).await;
    run_holding(permit, work).await
}
