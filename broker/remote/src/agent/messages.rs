//! The requests of a coordinator to a node, and their responses.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::{StoreKeyId, TopicId};

use crate::cut::Thawed;
use crate::pack::{Pack, PartitionKey, Position};

/// A step of one attempt at a cut, which a random number identifies. Each request may be repeated.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Holds the logs that the node leads, and takes a base of each one that does not continue its `saved`
    /// position. For group 0 and the `excluded` topics, the node only reports positions.
    Prepare { attempt: u64, saved: Vec<(PartitionKey, Position)>, excluded: Vec<TopicId> },
    /// Stops the commits of these leaders, for at most `max_ms`.
    Freeze { attempt: u64, max_ms: u64 },
    /// Ends the freeze. A node that does not know the attempt still reports its terms.
    Thaw { attempt: u64 },
    /// Starts to upload logs up to their reported positions, and responds as to a first `Poll`. The name of a
    /// pack is `prefix` and a number.
    Upload {
        attempt: u64,
        prefix: String,
        cut: Vec<(PartitionKey, Position)>,
        /// The key of the generation, since cluster version 7.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key: Option<StoreKeyId>,
    },
    /// Waits a few seconds for the end of the upload. The response omits the first `known_packs`.
    Poll { attempt: u64, known_packs: usize },
    /// Stops the upload, and releases the logs. An attempt without requests also ends, after some minutes.
    End { attempt: u64 },
}

/// The response to a [`Request`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Response {
    /// The response to `Prepare`, `Freeze` and `End`.
    Done,
    Thawed(Thawed),
    Uploaded(Uploaded),
    /// The node cannot take part in this attempt, for the given reason.
    Failed(String),
}

/// The progress of an upload. It stays valid if the node fails afterwards.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Uploaded {
    /// The packs that are in the store, in their order.
    pub packs: Vec<Pack>,
    /// The partitions that are in the store up to the cut, including those without new entries.
    pub saved: Vec<PartitionKey>,
    /// The partitions that this attempt will not save, each with the reason.
    pub failed: Vec<(PartitionKey, String)>,
    /// An estimate of the size of the whole upload.
    pub total_bytes: u64,
    /// Whether each partition is saved or has failed.
    pub is_done: bool,
}

impl Uploaded {
    /// Adds the response to a `Poll` that knew the packs of `self`.
    pub fn update(&mut self, mut newer: Self) {
        self.packs.append(&mut newer.packs);
        *self = Self { packs: std::mem::take(&mut self.packs), ..newer };
    }

    /// The packs for a manifest: they have only the pieces of the saved partitions.
    pub fn saved_packs(&self) -> Vec<Pack> {
        let saved: HashSet<_> = self.saved.iter().collect();
        let mut packs = self.packs.clone();
        for pack in &mut packs {
            pack.pieces.retain(|piece| saved.contains(&piece.key));
        }
        packs.retain(|pack| !pack.pieces.is_empty());
        packs
    }
}
