//! A course of events under load, with the cluster that it needs.

use vltava_metadata::ClusterVersion;

use crate::history::Random;
use crate::world::World;

/// It begins with a healthy cluster. Afterwards, the cluster must become healthy without further help.
type Course = fn(&mut World, &mut Random) -> Result<(), String>;

pub(crate) struct Case {
    name: &'static str,
    pub(crate) course: Course,
    /// `None` for the newest one.
    version: Option<ClusterVersion>,
    is_scrubbed: bool,
}

impl Case {
    pub(crate) const fn new(name: &'static str, course: Course) -> Self {
        Self { name, course, version: None, is_scrubbed: false }
    }

    pub(crate) const fn at(self, version: ClusterVersion) -> Self {
        Self { version: Some(version), ..self }
    }

    /// The nodes verify all their records every few seconds. Otherwise, only a reader finds damage.
    pub(crate) const fn scrubbed(self) -> Self {
        Self { is_scrubbed: true, ..self }
    }

    /// Call it before the nodes start. Returns the prefix of the line about the run.
    pub(crate) fn prepare(&self, world: &mut World) -> String {
        if let Some(version) = self.version {
            ClusterVersion::simulate_newest(version);
        }
        world.settings.extend(self.is_scrubbed.then_some("log.scrub.interval.ms=3000"));
        format!("{}: ", self.name)
    }
}
