//! Records in the target which ACLs or quotas the mirror has created there.
//!
//! An item is recorded before it is created, as a hash. The hashes are the metadata of offsets, in the groups
//! `vltava-mirror/vltava-mirror/KIND/SOURCE-ID/PAGE`. A hash never moves to another page, so a crash between
//! two pages loses none. Offsets are deleted with their topic, so each page is saved on several copies, and a
//! running mirror restores it. If it is lost anyway, its items count as the target's own, and are reported.
//!
//! Whoever can commit to these groups could make the mirror remove any item. Vltava requires the permission
//! to change the items for that, but Kafka does not. So if others can, a recorded item that this run has not
//! seen in the source is *doubtful*: it is reported, and left alone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use vltava_client::acls::Acl;
use vltava_metadata::security::Operation;
use vltava_metadata::security::acl::{MIRRORED_ACLS, MIRRORED_QUOTAS, ResourceType, WILDCARD};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex};
use vltava_protocol::scram::ScramMechanism;

use super::{Failure, Pass, failure, first_lines, is_allow, prefix};
use crate::checkpoint::parse_saved;
use crate::groups::TopicPartition;
use crate::topics::has_code;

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

impl std::fmt::Display for Hash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:024x}", self.0)
    }
}

pub(super) struct Ledger {
    /// The name of its groups, without the page.
    prefix: String,
    /// The operation on the cluster that changes its items, and its name.
    permission: (Operation, &'static str),
    own: BTreeSet<Hash>,
    doubtful: BTreeSet<Hash>,
    /// The metadata of each page, as it was loaded or saved last.
    pages: Vec<BTreeMap<TopicPartition, String>>,
    renewed: Option<Instant>,
}

impl Ledger {
    pub(super) fn of_acls(source: &str) -> Self {
        Self::new(format!("{MIRRORED_ACLS}{source}"), (Operation::Alter, "alter"))
    }

    pub(super) fn of_quotas(source: &str) -> Self {
        Self::new(format!("{MIRRORED_QUOTAS}{source}"), (Operation::AlterConfigs, "alter-configs"))
    }

    fn new(prefix: String, permission: (Operation, &'static str)) -> Self {
        let own = BTreeSet::new();
        let doubtful = BTreeSet::new();
        Self { prefix, permission, own, doubtful, pages: Vec::new(), renewed: None }
    }

    pub(super) fn is_doubtful(&self, item: Hash) -> bool {
        self.doubtful.contains(&item)
    }

    pub(super) fn contains(&self, item: Hash) -> bool {
        self.own.contains(&item)
    }

    /// Reads it, and forgets the items that neither cluster has.
    pub(super) async fn load(
        &mut self,
        pass: &mut Pass<'_>,
        source: &BTreeSet<Hash>,
        target: &BTreeSet<Hash>,
    ) -> Result<(), Failure> {
        let mut recorded = BTreeSet::new();
        self.pages.clear();
        loop {
            let group = format!("{}/{}", self.prefix, self.pages.len());
            let page = pass.target.committed(&group, None).await;
            let page = page.map_err(failure("read what the mirror has created in", pass.to, ""))?;
            if page.is_empty() {
                break;
            }
            for saved in page.values() {
                let hashes = parse_saved(&format!("the group {group}"), &saved.metadata, parse);
                let hashes = hashes.map_err(|newer| Failure::Permanent(newer.to_string()))?;
                recorded.extend(hashes.into_iter().flatten());
            }
            self.pages.push(page.into_iter().map(|(tp, it)| (tp, it.metadata)).collect());
        }
        let is_obsolete = |item: &Hash| target.contains(item) && !source.contains(item);
        let unseen: Vec<_> = recorded.difference(&self.own).copied().filter(is_obsolete).collect();
        if pass.is_outbound && !unseen.is_empty() && self.has_other_writers(pass).await? {
            self.doubtful.extend(unseen);
        }
        self.doubtful.retain(is_obsolete);
        self.own.extend(recorded.difference(&self.doubtful));
        self.own.retain(|item| source.contains(item) || target.contains(item));
        Ok(())
    }

    /// Whether a rule of the target lets a user commit to the groups who may not change the items.
    async fn has_other_writers(&self, pass: &mut Pass<'_>) -> Result<bool, Failure> {
        let rules = match pass.target.acls().await {
            Err(error) if has_code(&error, &[ErrorCode::SecurityDisabled]) => return Ok(false),
            rules => rules.map_err(failure("read the ACLs of", pass.to, "describe"))?,
        };
        let of = |resource: ResourceType, operation: Operation| {
            let operations = [operation as i8, Operation::All as i8];
            rules.iter().filter(move |it| {
                it.resource == resource as i8 && operations.contains(&it.operation)
            })
        };
        let covers = |rule: &Acl| prefix(rule).is_some_and(|it| self.prefix.starts_with(it));
        let reads = of(ResourceType::Group, Operation::Read);
        let denies = reads.clone().filter(|it| !is_allow(it) && covers(it) && it.host == WILDCARD);
        let admins = of(ResourceType::Cluster, self.permission.0).filter(|it| is_allow(it));
        let harmless: BTreeSet<_> = denies.chain(admins).map(|it| &it.principal).collect();
        let mut allows = reads.filter(|it| is_allow(it) && !harmless.contains(&it.principal));
        Ok(allows.any(|it| covers(it) || it.name.starts_with(&self.prefix)))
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
                let group = format!("{}/{index}", self.prefix);
                let offsets = offsets.collect();
                let saved = pass.target.set_noted_offsets(&group, &offsets).await;
                saved.map_err(failure(
                    "record what the mirror creates in",
                    pass.to,
                    self.permission.1,
                ))?;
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
            let hashes = page.values().filter_map(|metadata| parse(metadata)).flatten();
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
            page.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
        };
        pages.into_iter().map(text).collect()
    }
}

/// Reports the doubtful items as problems.
pub(super) fn report_doubts(pass: &mut Pass<'_>, items: &[String]) {
    let (from, to) = (pass.from, pass.to);
    let line = |item: &String| {
        format!(
            "{item} is recorded as a copy and is not in {from}, but other users can change that record: \
             remove it from {to}, or restart the mirror to keep it"
        )
    };
    pass.status.problems.extend(first_lines(items.iter().map(line).collect(), "such item"));
}

fn parse(metadata: &str) -> Option<Vec<Hash>> {
    metadata.split(' ').map(|word| u128::from_str_radix(word, 16).ok().map(Hash)).collect()
}
