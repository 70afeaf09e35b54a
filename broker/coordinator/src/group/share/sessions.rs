//! Ends the share sessions in which a lock has expired.
//!
//! An acknowledgement names an offset, but not a delivery. If a slow member got the same record again, its
//! late acknowledgement would be applied to the new delivery. So each session of a member with a node has a
//! *generation*, which ends when one of its locks expires. An ended session acquires nothing, so its
//! acknowledgements can still be judged: the late ones get `INVALID_RECORD_STATE`, as in Kafka. Any other
//! request is rejected. The member must then open a new session, and clients drop their pending
//! acknowledgements when they do.

use vltava_protocol::ErrorCode;

use super::ShareState;
use super::request::MemberRequest;
use super::run::{Holder, RunState};
use crate::group::ids::MemberId;

/// The maximum number of ended generations that are remembered for a member. Older ones are out of use.
const ENDED_MAX: usize = 64;
/// The maximum number of former members whose generations are remembered.
const FORMER_MEMBERS_MAX: usize = 1_000;

/// The session generations of one member.
#[derive(Clone, Debug, Default)]
pub(super) struct Generations {
    /// The highest one so far.
    last: u32,
    /// Sorted.
    ended: Vec<u32>,
}

impl ShareState {
    /// Finds the session of a request, or opens one, and returns whether it has ended. Only members can open
    /// a session, but a former member may still acknowledge in one that it has.
    pub(super) fn holder_of(
        &mut self,
        request: &MemberRequest,
        is_member: bool,
    ) -> Result<(Holder, bool), ErrorCode> {
        let member_id = request.member_id.clone();
        let session_generation = if is_member {
            self.generations_of(&member_id).enter(request.session_generation)
        } else {
            request.session_generation.ok_or(ErrorCode::ShareSessionNotFound)?
        };
        let known = self.generations.get(&member_id);
        let has_ended = known.is_some_and(|known| known.ended.contains(&session_generation));
        if has_ended && request.partitions.iter().all(|it| it.acknowledgements.is_empty()) {
            return Err(ErrorCode::ShareSessionNotFound);
        }
        Ok((Holder { member_id, session_generation, request: request.number }, has_ended))
    }

    /// Forces a holder to open a new session, even if it has to rejoin the group first.
    pub(super) fn end_session(
        &mut self,
        holder: &Holder,
        member_count: usize,
        is_member: &dyn Fn(&MemberId) -> bool,
    ) {
        if self.generations.len() > member_count + FORMER_MEMBERS_MAX {
            self.generations.retain(|member_id, _| is_member(member_id));
        }
        self.generations_of(&holder.member_id).end(holder.session_generation);
    }

    /// The generations of a member. After a failover, they are recovered from the open records.
    fn generations_of(&mut self, member_id: &MemberId) -> &mut Generations {
        let partitions = self.partitions.values().map(|partition| &partition.open);
        let runs = partitions.flat_map(|open| open.held_by(member_id).chain(open.expired()));
        self.generations.entry(member_id.clone()).or_insert_with(|| {
            let mut generations = Generations::default();
            for (_, run) in runs {
                match &run.state {
                    RunState::Held { by, .. } => {
                        generations.last = generations.last.max(by.session_generation);
                    }
                    RunState::Ready { expired: Some(by), .. } if by.member_id == *member_id => {
                        generations.end(by.session_generation);
                    }
                    _ => {}
                }
            }
            generations
        })
    }
}

impl Generations {
    /// Returns the requested generation, or a new one if none is requested.
    fn enter(&mut self, requested: Option<u32>) -> u32 {
        let generation = requested.unwrap_or(self.last + 1);
        self.last = self.last.max(generation);
        generation
    }

    fn end(&mut self, generation: u32) {
        self.last = self.last.max(generation);
        if let Err(at) = self.ended.binary_search(&generation) {
            self.ended.insert(at, generation);
        }
        if self.ended.len() > ENDED_MAX {
            self.ended.remove(0);
        }
    }
}
