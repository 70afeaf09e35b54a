//! Verifies the content of remote segments. Their checksums are in the saved logs: in the remote index of a
//! base, and in the entries of later uploads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use vltava_protocol::ids::Offset;
use vltava_protocol::record::batch::split_batches;
use vltava_protocol::record::control::{InternalBatch, InternalKind};
use vltava_storage::remote_index::RemoteSegment;
use vltava_storage::snapshot::SnapshotManifest;

use super::{Catalog, DOWNLOADS_MAX};
use crate::download::{DownloadError, fetch_from};
use crate::lineage::Opened;
use crate::manifest::ReadError;
use crate::names;
use crate::pack::{Piece, PieceKind};
use crate::store::{Store, StoreError};

/// The remote segments that [`Catalog::verify`] has found in the packs.
#[derive(Debug, Default)]
pub struct Segments {
    pub(super) by_name: BTreeMap<String, RemoteSegment>,
    /// The URLs of the other stores that may have them.
    pub(super) sources: BTreeSet<String>,
}

impl Segments {
    /// The size of all objects.
    pub fn bytes(&self) -> u64 {
        self.by_name.values().map(|segment| u64::from(segment.bytes)).sum()
    }

    /// Adds the segments in a piece. The error says why it is invalid.
    pub(super) fn add(&mut self, piece: &Piece, content: &Bytes) -> Result<(), String> {
        let mut found = Vec::new();
        match piece.kind {
            PieceKind::Base => {
                let base = SnapshotManifest::decode(content).map_err(|it| it.to_string())?;
                found.extend(base.remote.iter_from(Offset::ZERO).filter(|it| !it.is_lost));
            }
            PieceKind::Entries { .. } => {
                for batch in split_batches(content) {
                    let (header, batch) = batch.map_err(|it| it.to_string())?;
                    if header.is_internal()
                        && let (InternalKind::Uploaded, body) =
                            InternalBatch::parse(&batch).map_err(|it| it.to_string())?
                    {
                        found.push(RemoteSegment::decode(&body).ok_or("an upload is invalid")?);
                    }
                }
            }
            PieceKind::Segment { .. } | PieceKind::References => {}
        }
        self.by_name.extend(found.into_iter().map(|it| (names::segment(piece.key, &it), it)));
        Ok(())
    }
}

impl Catalog<'_> {
    /// Reads each segment from the first store that has it, and returns an error for each corrupt one.
    /// Afterwards, [`Self::defect`] includes them, and decides whether a missing one is needed. `own` is the
    /// store of the catalog. `progress` is called with the size of each object that was read.
    pub async fn verify_segments(
        &mut self,
        own: Arc<dyn Store>,
        segments: Segments,
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<Vec<ReadError>, ReadError> {
        let Segments { by_name: mut pending, sources } = segments;
        self.unlisted.clear();
        // The references report the segments whose key is missing.
        let keyring = own.keyring();
        pending.retain(|_, segment| keyring.cipher(segment.key).is_ok());
        self.read_segments(&Ok(own), &mut pending, progress).await?;
        for url in sources {
            let source = (self.open_source)(&url);
            if let Err(error) = self.read_segments(&source, &mut pending, progress).await {
                // A source that only old points need may be gone, which says nothing about the others.
                let unread = pending.keys().map(|name| (name.clone(), error.clone().into()));
                self.bad_segments.extend(unread);
            }
        }
        Ok(self.bad_segments.values().filter(|error| error.is_damage()).cloned().collect())
    }

    /// Removes the segments that `store` has from `pending`.
    async fn read_segments(
        &mut self,
        store: &Opened,
        pending: &mut BTreeMap<String, RemoteSegment>,
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<(), StoreError> {
        let reads = stream::iter(pending.clone()).map(|(name, segment)| async move {
            let result = fetch_from(store, &name, &segment).await.map(drop);
            (name, segment, result)
        });
        let mut reads = reads.buffered(DOWNLOADS_MAX).boxed();
        while let Some((name, segment, result)) = reads.next().await {
            match result {
                Ok(()) => self.bad_segments.remove(&name),
                Err(DownloadError::Corrupt(_, reason)) => {
                    self.bad_segments.insert(name.clone(), ReadError::damaged(&name, reason))
                }
                Err(DownloadError::Missing(_)) => continue,
                Err(error) => return Err(StoreError::Failed(error.to_string())),
            };
            pending.remove(&name);
            progress(segment.bytes.into());
        }
        Ok(())
    }
}
