//! Records in the target which ACLs or quotas the mirror has created there.
//!
//! An item is recorded before it is created, as a hash. The hashes are the metadata of offsets, in the groups
//! `vltava-mirror/vltava-mirror/KIND/SOURCE-ID/PAGE`. A hash never moves to another page, so a crash between
//! two pages loses none. Offsets are deleted with their topic, so each page is saved on several copies, and a
//! running mirror restores it. If it is lost anyway, its items count as the target's own, and are reported.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use vltava_findings::mirror::{GROUP, mirror_group_of};
use vltava_protocol::ids::{Offset, PartitionIndex};
use vltava_protocol::scram::ScramMechanism;

use super::{Failure, Pass, failure};
use crate::mirror::groups::TopicPartition;

/// With 24 digits and a blank each, they fit into the default of `offset.metadata.max.bytes`.
const HASHES_PER_PAGE: usize = 160;
/// On how many copies a page is saved.
const ANCHORS: usize = 3;
/// Committed offsets expire, so they are committed again after this time.
const RECOMMIT_INTERVAL: Duration = Duration::from_hours(1);

/// The first 96 bits of the SHA-256 of an item.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Hash(u128);

impl Hash {
    pub(super) fn of(item: &impl serde::Serialize) -> Self {
        let json = serde_json::to_vec(item).expect("an item has no maps");
        let digest = ScramMechanism::Sha256.hash(&json);
        Self(digest[..12].iter().fold(0, |hash, byte| hash << 8 | u128::from(*byte)))
    }
}

pub(super) struct Ledger {
    /// The name of its groups, without the page.
    prefix: String,
    own: BTreeSet<Hash>,
    /// The metadata of each page, as it was loaded or saved last.
    pages: Vec<BTreeMap<TopicPartition, String>>,
    renewed: Option<Instant>,
}

impl Ledger {
    pub(super) fn new(kind: &str, source: &str) -> Self {
        let prefix = mirror_group_of(&format!("{GROUP}/{kind}/{source}"));
        Self { prefix, own: BTreeSet::new(), pages: Vec::new(), renewed: None }
    }

    pub(super) fn contains(&self, item: Hash) -> bool {
        self.own.contains(&item)
    }

    /// Reads it, and forgets the items that are not among `existing`: those that one of the clusters has.
    pub(super) async fn load(
        &mut self,
        pass: &mut Pass<'_>,
        existing: &BTreeSet<Hash>,
    ) -> Result<(), Failure> {
        self.pages.clear();
        loop {
            let group = format!("{}/{}", self.prefix, self.pages.len());
            let page = pass.target.committed(&group, None).await;
            let page = page.map_err(failure("read what the mirror has created in", pass.to, ""))?;
            if page.is_empty() {
                break;
            }
            self.own.extend(page.values().flat_map(|it| parse(&it.metadata)));
            self.pages.push(page.into_iter().map(|(tp, it)| (tp, it.metadata)).collect());
        }
        self.own.retain(|item| existing.contains(item));
        Ok(())
    }

    /// Adds the items that are about to be created, and saves the pages that have changed.
    pub(super) async fn save(
        &mut self,
        pass: &mut Pass<'_>,
        new: Vec<Hash>,
    ) -> Result<(), Failure> {
        self.own.extend(new);
        let is_due = self.renewed.is_none_or(|at| at.elapsed() > RECOMMIT_INTERVAL);
        let contents = self.contents();
        self.pages.resize(contents.len(), BTreeMap::new());
        for (index, (page, content)) in self.pages.iter_mut().zip(contents).enumerate() {
            let anchors = pass.anchors.iter().take(ANCHORS);
            let anchors = anchors.map(|topic| (topic.clone(), PartitionIndex(0)));
            let new: BTreeMap<_, _> =
                anchors.chain(page.keys().cloned()).map(|tp| (tp, content.clone())).collect();
            if new.is_empty() {
                let reason = "ACLs and quotas are not copied before at least one topic is";
                return Err(Failure::Permanent(reason.to_owned()));
            }
            if is_due || new != *page {
                let offsets = new.iter().map(|(tp, it)| (tp.clone(), (Offset(0), it.clone())));
                let (group, offsets) = (format!("{}/{index}", self.prefix), offsets.collect());
                let saved = pass.target.set_noted_offsets(&group, &offsets).await;
                saved.map_err(failure("record what the mirror creates in", pass.to, ""))?;
                *page = new;
            }
        }
        if is_due {
            self.renewed = Some(Instant::now());
        }
        Ok(())
    }

    /// The metadata that each page should have.
    fn contents(&self) -> Vec<String> {
        let mut unplaced = self.own.clone();
        let kept = |page: &BTreeMap<_, String>| {
            let hashes = page.values().flat_map(|metadata| parse(metadata));
            hashes.filter(|hash| unplaced.remove(hash)).take(HASHES_PER_PAGE).collect()
        };
        let mut pages: Vec<BTreeSet<Hash>> = self.pages.iter().map(kept).collect();
        for index in 0.. {
            if unplaced.is_empty() {
                break;
            }
            if index == pages.len() {
                pages.push(BTreeSet::new());
            }
            let room = HASHES_PER_PAGE - pages[index].len();
            pages[index].extend(std::iter::from_fn(|| unplaced.pop_first()).take(room));
        }
        let text = |page: BTreeSet<Hash>| {
            page.iter().map(|hash| format!("{:024x}", hash.0)).collect::<Vec<_>>().join(" ")
        };
        pages.into_iter().map(text).collect()
    }
}

fn parse(metadata: &str) -> impl Iterator<Item = Hash> {
    metadata.split(' ').filter_map(|word| u128::from_str_radix(word, 16).ok()).map(Hash)
}
