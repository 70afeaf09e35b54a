//! Makes the background services of a process panic, and checks that they start again.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::time::Duration;

use crate::history::Random;
use crate::world::{World, node_id};

/// Which polls of the services panic.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum PanicPlan {
    #[default]
    None,
    /// One of this many, at random. So a service also panics in the middle of a pass.
    OneIn(usize),
    /// The next one of each service that has never panicked.
    EachOnce,
}

/// The panics of one process.
#[derive(Debug, Default)]
pub(crate) struct Panics {
    pub(crate) plan: Cell<PanicPlan>,
    /// The services that have panicked, and whether each runs again.
    services: RefCell<BTreeMap<&'static str, bool>>,
}

impl Panics {
    pub(crate) fn before_poll(&self, service: &'static str, random: &RefCell<Random>) {
        let panics = match self.plan.get() {
            PanicPlan::None => false,
            PanicPlan::OneIn(polls) => random.borrow_mut().index(polls) == 0,
            PanicPlan::EachOnce => !self.services.borrow().contains_key(service),
        };
        if panics {
            self.services.borrow_mut().insert(service, false);
            // This bypasses the panic hook, which fails the run.
            resume_unwind(Box::new("the simulator has caused this panic"));
        }
        if let Some(runs_again) = self.services.borrow_mut().get_mut(service) {
            *runs_again = true;
        }
    }

    /// The services that have panicked.
    pub(crate) fn services(&self) -> Vec<&'static str> {
        self.services.borrow().keys().copied().collect()
    }
}

/// Within `limit`, each service that has panicked must run again.
pub(crate) fn all_restart(world: &mut World, limit: Duration) -> Result<(), String> {
    world.run_until(limit, |world| {
        for (index, machine) in world.machines.iter().enumerate() {
            let Some(running) = &machine.running else { continue };
            let services = running.process.panics().services.borrow();
            if let Some((service, _)) = services.iter().find(|(_, runs_again)| !**runs_again) {
                let node = node_id(index);
                return Err(format!("node {node} has not restarted the service \"{service}\""));
            }
        }
        Ok(())
    })
}
