//! The keys of the store. Some histories have one from the start and then rotate it, and others get their
//! first one in the middle of the faults.

use std::sync::Arc;

use vltava_remote::encryption::{Keyring, Keys};

use super::site::Site;
use crate::network::Time;

/// Gives the nodes the keys of a seed, of which one arrives at `change`.
pub(super) fn plan(site: &Arc<Site>, seed: u64, change: Time) {
    if site.config.has_key_from_start {
        add_key(site);
    } else if seed % 6 != 1 {
        return;
    }
    let owned = site.clone();
    site.executor.spawn(Box::pin(async move {
        owned.executor.pass(change).await;
        add_key(&owned);
        owned.executor.hit(if owned.config.has_key_from_start {
            "key rotated"
        } else {
            "first key added"
        });
    }));
}

fn add_key(site: &Site) {
    let keys = site.bucket.with(|state| {
        let count = state.checker.keyring.keys.ids().count() as u8 + 1;
        let keys = Keys::new((0..count).map(|number| [number; 32]));
        state.checker.keyring = Keyring { keys, cluster_id: "simulated".into() };
        state.checker.requires_key = site.config.has_key_from_start;
        state.checker.keyring.keys.clone()
    });
    site.with(|it| (it.metadata.keys, it.metadata.is_finalized) = (keys, true));
}
