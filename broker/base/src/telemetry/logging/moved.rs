//! Keeps the log filters working that name a module of release 1.1, whose crate `vltava_node` was larger.

use tracing_subscriber::filter::{LevelFilter, Targets};

/// The former path of each module that has moved, and its current one.
const MOVED: &[(&str, &str)] = &[
    ("vltava_node::access", "vltava_access"),
    ("vltava_node::background::audit", "vltava_access::background::audit"),
    ("vltava_node::background::indexer", "vltava_statements::indexer"),
    ("vltava_node::background::registry", "vltava_access::background::registry"),
    ("vltava_node::background::threads", "vltava_access::background::limits"),
    ("vltava_node::background::threads", "vltava_node::background::housekeeping"),
    ("vltava_node::backups", "vltava_objects::backups"),
    ("vltava_node::clock", "vltava_base::clock"),
    ("vltava_node::controller::follower", "vltava_node::controller::loader"),
    ("vltava_node::indexes", "vltava_pipelines::indexes"),
    ("vltava_node::limits", "vltava_base::limits"),
    ("vltava_node::listener", "vltava_access::listener"),
    ("vltava_node::partition::peers", "vltava_node::partition::catch_up"),
    ("vltava_node::pipelines", "vltava_pipelines"),
    ("vltava_node::registry", "vltava_access::registry"),
    ("vltava_node::resources", "vltava_base::resources"),
    ("vltava_node::restores", "vltava_objects::restores"),
    ("vltava_node::security", "vltava_security"),
    ("vltava_node::security::outbound", "vltava_client::http::outbound"),
    ("vltava_node::statements", "vltava_statements"),
    ("vltava_node::store", "vltava_objects::object_store"),
    ("vltava_node::stream_port", "vltava_statements::stream_port"),
    ("vltava_node::supervisor", "vltava_base::supervisor"),
    ("vltava_node::telemetry", "vltava_base::telemetry"),
    ("vltava_node::tiering", "vltava_objects::tiering"),
    ("vltava_node::workers", "vltava_pipelines::workers"),
    ("vltava_streams::crash_notes", "vltava_port::crash_notes"),
    ("vltava_web::console::security::rights", "vltava_web::console::security::permissions"),
];

/// Gives each moved module the level that `given` has for its former path, unless `given` names its current
/// one.
pub(super) fn follow(given: Targets) -> Targets {
    let covering = |target: &str| {
        let directives = given.iter().filter(|(name, _)| target.starts_with(name));
        directives.max_by_key(|(name, _)| name.len())
    };
    let mut added = Vec::new();
    // Otherwise every filter would get a directive for each row.
    let has_former = |former: &str| covering(former).is_some_and(|(name, _)| name != "vltava");
    let is_affected = MOVED.iter().any(|(former, _)| has_former(former));
    for (former, current) in MOVED {
        if is_affected && covering(current).is_none_or(|(name, _)| former.starts_with(name)) {
            let level = covering(former).map(|(_, level)| level).or(given.default_level());
            added.push(((*current).to_owned(), level.unwrap_or(LevelFilter::OFF)));
        }
        for (name, level) in &given {
            if let Some(rest) = name.strip_prefix(former).filter(|rest| !rest.is_empty()) {
                added.push((format!("{current}{rest}"), level));
            }
        }
    }
    given.with_targets(added)
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn filter_of_release_1_1_selects_the_same_code() {
        for (filter, target, is_enabled) in [
            ("info", "vltava_access::append", false),
            ("info,vltava=debug", "vltava_objects::tiering", true),
            ("info,vltava_node=debug", "vltava_objects::tiering::uploads", true),
            ("info,vltava_node=debug", "vltava_kafka::handlers", false),
            ("debug,vltava_node=info", "vltava_base::clock", false),
            ("info,vltava_node::access=debug", "vltava_access::append", true),
            ("info,vltava_node::access=debug", "vltava_access::listener", false),
            ("info,vltava_node::access::append=debug", "vltava_access::append", true),
            ("info,vltava_node::access::append=debug", "vltava_access::read", false),
            ("info,vltava_node::partition::peers=debug", "vltava_node::partition::catch_up", true),
            ("info,vltava_node::background=debug", "vltava_statements::indexer", true),
            (
                "info,vltava_node=debug,vltava_node::store=info",
                "vltava_objects::object_store",
                false,
            ),
            ("info,vltava_node=debug,vltava_objects=info", "vltava_objects::tiering", false),
        ] {
            let targets = follow(filter.parse().unwrap());
            assert_eq!(
                targets.would_enable(target, &Level::DEBUG),
                is_enabled,
                "{filter}: {target}"
            );
        }
    }
}
