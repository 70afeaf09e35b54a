//! Subscriptions by regular expression (`SubscribedTopicRegex`).
//!
//! An expression is compiled and matched by the handler, outside the coordinator's lock, against the topics
//! that the client may describe. The coordinator asks for that when topics or ACLs have changed, and stores
//! the result.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use regex::{Regex, RegexBuilder};
use vltava_metadata::MetadataImage;

use crate::group::ids::{GroupId, Text};
use crate::group::request::ModernHeartbeat;
use crate::group::{Group, GroupShard};

/// The largest compiled expression, in bytes.
const COMPILED_BYTES_MAX: usize = 1 << 20;

/// Compiles an expression that must match a whole name. Clients write expressions for Java or RE2. Both
/// support quotes (`\Q…\E`), which Java's `Pattern.quote` writes.
pub fn compile(pattern: &str) -> Result<Regex, regex::Error> {
    let pattern = format!("^(?:{})$", unquoted(pattern));
    RegexBuilder::new(&pattern).size_limit(COMPILED_BYTES_MAX).build()
}

/// Escapes the text between `\Q` and `\E`.
fn unquoted(pattern: &str) -> Cow<'_, str> {
    let Some((before, rest)) = pattern.split_once(r"\Q") else { return pattern.into() };
    let (quoted, after) = rest.split_once(r"\E").unwrap_or((rest, ""));
    format!("{before}{}{}", regex::escape(quoted), unquoted(after)).into()
}

/// Whether an expression may match other topics now.
fn may_match_others(before: &Arc<MetadataImage>, now: &Arc<MetadataImage>) -> bool {
    let is_new = || now.topics_unlike(before).any(|topic| before.topic(&topic.name).is_none());
    let is_gone = || before.topics_unlike(now).any(|topic| now.topic(&topic.name).is_none());
    !Arc::ptr_eq(before, now) && (!Arc::ptr_eq(&before.acls, &now.acls) || is_new() || is_gone())
}

impl GroupShard {
    /// The patterns that must be resolved before this heartbeat is handled.
    pub(super) fn unresolved(
        &self,
        group_id: &GroupId,
        request: &ModernHeartbeat,
    ) -> Option<Vec<Text>> {
        let own = request.pattern.as_ref().filter(|pattern| !pattern.is_empty());
        let mut patterns = BTreeSet::new();
        match self.groups.get(group_id) {
            Some(Group::Modern(group)) => {
                patterns.extend(own.filter(|own| !group.patterns.contains_key(*own)));
                if may_match_others(&group.session.checked, &request.metadata) {
                    patterns.extend(own);
                    let members = group.members.values();
                    patterns.extend(members.filter_map(|member| member.pattern.as_ref()));
                }
            }
            _ => patterns.extend(own),
        }
        let is_there =
            |pattern: &&Text| request.resolved.iter().any(|(known, _)| known == *pattern);
        let missing = patterns.into_iter().filter(|pattern| !is_there(pattern));
        let missing: Vec<Text> = missing.cloned().collect();
        (!missing.is_empty()).then_some(missing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_matches_whole_names_and_supports_quotes() {
        let matches = |pattern: &str, name: &str| compile(pattern).unwrap().is_match(name);
        assert!(matches("a|b", "a") && !matches("a|b", "ab"));
        assert!(matches(r"\Qa.b\E.*", "a.bc") && !matches(r"\Qa.b\E.*", "axbc"));
        assert!(matches(r"\Qa.b", "a.b") && matches(r"x\Q*\E|\Q+\E", "+"));
        assert!(matches(r"\p{L}+-\d", "řeky-1") && !matches(r"\p{L}+-\d", "_-1"));
        assert!(compile("(").is_err());
        assert!(compile("a{1000000}").is_err());
    }
}
