//! Detects a copy of the cluster that uses the same store. A copied data directory has the same cluster id.
//!
//! The coordinator regularly commits a new token in group 0, and then writes it to `owner/`. A token there
//! that the metadata does not have is *foreign*, and stops backups and deletions. A stopped cluster still
//! writes tokens, so the other copy stops too.
//!
//! A new token is higher than all in the store, and tokens below the oldest one in the metadata are ignored.
//! So a late PUT or a stale listing causes no false alarm, although the metadata has only recent tokens. To
//! *adopt* the store, the cluster replaces its tokens with a single one, far above all others.
//!
//! A full store accepts no token, and only a deletion makes room for one. So a deletion needs only a listing
//! without a foreign token, while a point also needs its token in the store.

use bytes::Bytes;
use vltava_metadata::records::MetadataRecord;
use vltava_storage::bugs::{Bug, planted};

use crate::cluster::{BackupError, Cluster};
use crate::names::Token;
use crate::store::{CLUSTER, Store, StoreError};

const OWNER: &str = "owner/";
/// A check commits a new token if the newest one has this age.
const ROTATION_MS: i64 = 600_000;
const TOKENS_MAX: usize = 16;
/// An adoption continues the sequence at the next multiple of this. Rotations take 19 years to reach that,
/// and then only cause a new generation.
const SEQUENCES_PER_ADOPTION: u64 = 1_000_000;
/// No copy of the cluster gets further ahead. A forged token could exhaust the sequence, which orders points.
const SEQUENCES_AHEAD_MAX: u64 = 1 << 40;

/// What one coordinator knows about the owners of the store.
#[derive(Debug, Default)]
pub(crate) struct Owner {
    /// The tokens in the metadata, oldest first.
    tokens: Vec<Token>,
    /// The tokens in the last listing.
    listed: Vec<Token>,
    /// The steady time at which this coordinator has committed its newest token.
    rotated_ms: Option<i64>,
    /// That token is not in the store yet. No other one is committed meanwhile.
    is_unwritten: bool,
    /// No earlier coordinator has committed a token, so none has written a point.
    pub(crate) is_first: bool,
    /// Only an adoption clears it.
    pub(crate) foreign: Option<Token>,
}

impl Owner {
    /// Checks that the store is reachable and has no foreign token. Returns this coordinator's newest token,
    /// or in the inner result why that cannot be written.
    pub(crate) async fn check(
        &mut self,
        cluster: &dyn Cluster,
        store: &dyn Store,
    ) -> Result<Result<Token, StoreError>, BackupError> {
        if self.rotated_ms.is_none() {
            self.load(cluster).await?;
        }
        match store.head(CLUSTER).await {
            Err(StoreError::NotFound(_)) if self.tokens.is_empty() => mark(cluster, store).await?,
            Err(StoreError::NotFound(_)) => return Err(BackupError::Unmarked),
            Err(error) => return Err(error.into()),
            Ok(_) => {}
        }
        let is_old = self.rotated_ms.is_none_or(|at| cluster.steady_ms() - at >= ROTATION_MS);
        // Encrypted points get a new token, which separates them from the earlier ones.
        let required = cluster.image().store_keys.required_from();
        let is_before_key = required.is_some_and(|first| self.newest().sequence < first);
        let mut is_due = (is_old || is_before_key) && !self.is_unwritten;
        if is_old && self.is_unwritten {
            // A deposed coordinator fails here. The token of its successor may be unwritten too.
            self.commit(cluster, self.tokens.clone()).await?;
        }
        // The last step is always a listing, so that one of two copies that start together sees the other.
        loop {
            let written = self.write(store).await;
            self.list(store).await?;
            let foreign =
                self.foreign.or(self.listed.iter().copied().find(|it| self.is_foreign(*it)));
            if !is_due && foreign == self.foreign {
                return if foreign.is_some() {
                    Err(BackupError::Foreign)
                } else {
                    Ok(written.map(|()| self.newest()))
                };
            }
            // A deposed coordinator fails here, and does not report the token of its successor.
            self.commit(cluster, self.rotated(cluster.random() as u32, foreign.is_some())).await?;
            self.foreign = foreign;
            is_due = false;
        }
    }

    /// Makes this cluster the only owner. The next check writes the new token.
    pub(crate) async fn adopt(
        &mut self,
        cluster: &dyn Cluster,
        store: &dyn Store,
    ) -> Result<(), BackupError> {
        // If the commit fails but takes effect, the next check must read the metadata again.
        (self.rotated_ms, self.is_unwritten) = (None, false);
        self.load(cluster).await?;
        // The other owner may still be writing a point.
        self.is_first = false;
        // A full store would reject the object.
        if store.head(CLUSTER).await.is_err() {
            mark(cluster, store).await?;
        }
        self.list(store).await?;
        let sequence = self.next_sequence().div_ceil(SEQUENCES_PER_ADOPTION);
        let sequence = sequence.saturating_mul(SEQUENCES_PER_ADOPTION);
        self.commit(cluster, vec![Token { sequence, random: cluster.random() as u32 }]).await?;
        self.foreign = None;
        Ok(())
    }

    /// The listed objects that are no longer needed. The previous token stays, for stale listings.
    pub(crate) fn obsolete(&self) -> Vec<String> {
        // A copy of the cluster would otherwise find no token at all.
        if self.is_unwritten {
            return Vec::new();
        }
        let Some(kept) = self.tokens.iter().rev().take(2).min() else { return Vec::new() };
        let obsolete = self.listed.iter().filter(|it| *it < kept && !self.is_foreign(**it));
        obsolete.map(|token| format!("{OWNER}{token}")).collect()
    }

    /// Whether a point with this token may be continued. A copy of the cluster can have other entries at the
    /// same indexes and epochs, and any point before the last adoption may come from one.
    pub(crate) fn owns(&self, token: Token) -> bool {
        let adoptions = |token: Token| token.sequence / SEQUENCES_PER_ADOPTION;
        adoptions(token) == adoptions(self.newest()) && !self.is_foreign(token)
    }

    fn is_foreign(&self, token: Token) -> bool {
        let is_recent = self.tokens.first().is_none_or(|it| token.sequence >= it.sequence);
        is_recent && !self.tokens.contains(&token) && !planted(Bug::OwnerNotChecked)
    }

    fn newest(&self) -> Token {
        self.tokens.last().copied().unwrap_or_default()
    }

    fn next_sequence(&self) -> u64 {
        self.listed.iter().copied().fold(self.newest(), Ord::max).sequence.saturating_add(1)
    }

    /// The tokens with a new one. While the cluster is stopped, the oldest one stays, so that the foreign
    /// token never becomes old enough to be ignored. For the same reason, the first list begins with zero.
    fn rotated(&self, random: u32, is_stopped: bool) -> Vec<Token> {
        let mut tokens = self.tokens.clone();
        if tokens.is_empty() {
            tokens.push(Token::default());
        } else if tokens.len() >= TOKENS_MAX {
            tokens.remove(usize::from(is_stopped));
        }
        tokens.push(Token { sequence: self.next_sequence(), random });
        tokens
    }

    async fn load(&mut self, cluster: &dyn Cluster) -> Result<(), BackupError> {
        // The turn waits until the image has the tokens of all earlier coordinators.
        let turn = cluster.turn().await.map_err(BackupError::Metadata)?;
        self.tokens = turn.image.store_tokens.iter().filter_map(|it| Token::parse(it)).collect();
        self.is_first = self.tokens.is_empty();
        Ok(())
    }

    async fn write(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        if self.is_unwritten {
            store.put(&format!("{OWNER}{}", self.newest()), Bytes::new()).await?;
            self.is_unwritten = false;
        }
        Ok(())
    }

    async fn list(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        let objects = store.list(OWNER).await?;
        self.listed =
            objects.keys().filter_map(|it| Token::parse(it.strip_prefix(OWNER)?)).collect();
        let sequence_max = self.newest().sequence.saturating_add(SEQUENCES_AHEAD_MAX);
        self.listed.retain(|token| token.sequence <= sequence_max);
        Ok(())
    }

    async fn commit(
        &mut self,
        cluster: &dyn Cluster,
        tokens: Vec<Token>,
    ) -> Result<(), BackupError> {
        let texts = tokens.iter().map(Token::to_string).collect();
        let record = MetadataRecord::StoreTokens { tokens: texts };
        cluster.commit_record(record).await.map_err(BackupError::Metadata)?;
        (self.tokens, self.rotated_ms, self.is_unwritten) =
            (tokens, Some(cluster.steady_ms()), true);
        Ok(())
    }
}

/// Writes the object by which nodes recognize the cluster's prefix.
async fn mark(cluster: &dyn Cluster, store: &dyn Store) -> Result<(), StoreError> {
    store.put(CLUSTER, cluster.image().cluster_id.clone().into()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_token_is_never_foreign_however_late_it_appears() {
        let mut owner = Owner::default();
        for random in 0..50 {
            owner.tokens = owner.rotated(random, false);
            owner.listed.push(owner.newest());
            assert!(owner.listed.iter().all(|token| owner.owns(*token)));
        }
        assert_eq!((owner.tokens.len(), owner.obsolete().len()), (TOKENS_MAX, 48));
        owner.is_unwritten = true;
        assert!(owner.obsolete().is_empty(), "the listed tokens may be the only ones");
    }

    #[test]
    fn old_copy_and_its_original_both_stop_and_stay_stopped() {
        let (mut original, mut copy) = (Owner::default(), Owner::default());
        for _ in 0..50 {
            original.tokens = original.rotated(1, false);
        }
        copy.listed.push(original.newest());
        for _ in 0..50 {
            copy.tokens = copy.rotated(2, true);
            assert!(copy.is_foreign(original.newest()) && original.is_foreign(copy.newest()));
            assert!(copy.obsolete().is_empty());
        }
    }
}
