//! Transactions in a restored cluster: those of the restore point end, and new producers continue. None of
//! them gets an epoch of a producer id that the point has.

use std::sync::Arc;

use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use vltava_coordinator::transaction::request::TransactionRequest;

use super::{Producer, SETTLE, TARGETS, Transactions};
use crate::checker::{Violation, violated};
use crate::coordinators::{Continuation, Workload};
use crate::world::World;

impl Workload for Transactions {
    fn world(&mut self) -> &mut World {
        &mut self.world
    }

    fn act(&mut self) -> Result<(), Violation> {
        self.round()
    }

    fn continuation(&self) -> Continuation {
        let history = self.history.clone();
        Arc::new(move |world: World| {
            let rng = ChaCha8Rng::seed_from_u64(world.setup.seed);
            Self { history: history.clone(), ..Self::in_world(world, rng) }.continue_restored()
        })
    }
}

impl Transactions {
    fn continue_restored(&mut self) -> Result<&'static str, Violation> {
        let producers = std::mem::take(&mut self.producers);
        let deadline = self.world.now() + SETTLE;
        let decided = self.history.decided_count();
        while !self.settle()? {
            if self.world.now() > deadline {
                violated!("the restored transactions do not end");
            }
            self.step()?;
        }
        let has_ended_any = self.history.decided_count() > decided;
        self.producers = producers;
        self.producers.iter_mut().for_each(Producer::skip_numbers);
        while self.coverage.count("transaction committed") == 0 {
            if self.world.now() > deadline {
                violated!("no transaction is committed after a restore: {:?}", self.producers);
            }
            self.step()?;
        }
        self.end()?;
        Ok(if has_ended_any { "restore ended open transactions" } else { "transactions continued" })
    }

    /// Takes the next step of the restore. Returns true when clients may be served: then each transaction
    /// must be in all its partitions or in none, and none may be open.
    fn settle(&mut self) -> Result<bool, Violation> {
        let Some(id) = self.coordinators.leading().pop() else { return Ok(false) };
        let coordinator = self.coordinators.get(id).expect("it leads");
        let known = coordinator.state.shard().iter_committed();
        self.restored_ids.extend(known.map(|(_, metadata)| metadata.producer_id));
        let unsettled: Vec<_> = coordinator.state.shard().unsettled().cloned().collect();
        if !unsettled.is_empty() {
            for name in unsettled {
                let token = self.next_token();
                self.ask(id, token, (name, TransactionRequest::Settle))?;
            }
            return Ok(false);
        }
        for group in TARGETS {
            let Some((_, leader, _)) = self.world.leader(group) else { return Ok(false) };
            let view = self.world.live(leader).expect("it leads").replica.view().read();
            if view.last_stable_offset != view.high_watermark {
                violated!(
                    "a restored transaction is open at {} of {group}",
                    view.last_stable_offset
                );
            }
            self.history.check_read(leader, &view, &mut self.coverage)?;
            self.history.check_end(leader, group, &view)?;
        }
        Ok(true)
    }
}
