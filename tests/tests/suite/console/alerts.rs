//! Mutes.

use serde_json::json;
use vltava_tests::harness::{Shared, Suite, Tested, requests};

use super::Console;

pub(super) fn add(suite: &mut Suite, console: &Shared<Console>) {
    suite.add_with(console, mutes_need_permission_to_configure_the_cluster).takes(1, 50);
}

fn mutes_need_permission_to_configure_the_cluster(console: &Console) -> Tested {
    let group = requests::unique("muted");
    let owner = console.guest(&[&format!("all --group {group}")])?;
    let operator = console.guest(&["alter-configs --cluster"])?;
    let change = json!({ "kind": "group", "name": group });
    for (kind, is_muted) in [("mute", true), ("unmute", false)] {
        assert_eq!(owner.rejection(kind, &change)?.0, 403, "{kind}");
        operator.apply(kind, &change)?;
        assert_eq!(console.vltava("alert mutes --json")?.contains(&group), is_muted);
        assert!(owner.get("alerts")?["mutes"].is_null());
    }
    console.event(&operator, "cluster.configure", "cluster")?;
    Ok(())
}
