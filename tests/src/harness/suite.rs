//! A list of tests, each with what it needs: tools, a share of the processor, a shared server.

use std::sync::{Arc, OnceLock};

use super::{Need, Tested, report};

/// The command that runs a test.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tier {
    /// `cargo test --workspace`: short tests that need nothing but Rust and a C toolchain.
    Quick,
    /// `cargo test --workspace --test system`: all others.
    System,
}

/// One test. By default it is quick, takes a second, and uses a third of a core.
pub struct Test {
    pub(super) name: String,
    pub(super) run: Box<dyn FnOnce() -> Tested + Send>,
    pub(super) tier: Tier,
    pub(super) needs: Vec<Need>,
    pub(super) seconds: u32,
    pub(super) cpu_percent: u32,
    pub(super) is_portable: bool,
    pub(super) limit: Option<Limit>,
}

/// The most tests that may run at a time, among those that hold clones of one limit.
pub(super) type Limit = Arc<usize>;

impl Test {
    pub(super) fn new(name: String, run: impl FnOnce() -> Tested + Send + 'static) -> Self {
        Self {
            name,
            run: Box::new(run),
            tier: Tier::Quick,
            needs: Vec::new(),
            seconds: 1,
            cpu_percent: 33,
            is_portable: false,
            limit: None,
        }
    }

    /// Declares tools or permissions that it needs. Any of them makes it a system test.
    pub fn needs(&mut self, needs: &[Need]) -> &mut Self {
        self.needs.extend(needs);
        if needs.is_empty() { self } else { self.system() }
    }

    /// Makes it a system test, because it is too slow for the quick ones.
    pub fn system(&mut self) -> &mut Self {
        self.tier = Tier::System;
        self
    }

    /// Estimates its duration on an idle machine, and how much of one core it uses meanwhile, including
    /// its child processes. The estimate only decides when it starts.
    pub fn takes(&mut self, seconds: u32, cpu_percent: u32) -> &mut Self {
        (self.seconds, self.cpu_percent) = (seconds, cpu_percent);
        self
    }

    /// No other test runs beside it.
    pub fn exclusive(&mut self) -> &mut Self {
        self.cpu_percent = u32::MAX;
        self
    }

    /// It also passes against Apache Kafka. With `VLTAVA_TEST_BOOTSTRAP`, only such tests run.
    pub fn portable(&mut self, is_portable: bool) -> &mut Self {
        self.is_portable = is_portable;
        self
    }
}

/// A server that several tests can share.
pub trait Fixture: Send + Sync + 'static {
    /// The end of its log, for the report of a failed test.
    fn log(&self) -> String;
}

/// A fixture that starts with the first test that uses it, and stops after the last one.
pub struct Shared<T> {
    start: Box<dyn Fn() -> Tested<T> + Send + Sync>,
    started: OnceLock<Tested<T>>,
    limit: Limit,
}

impl<T: Fixture> Shared<T> {
    /// At most `tests_max` tests use it at a time.
    pub fn new(
        tests_max: usize,
        start: impl Fn() -> Tested<T> + Send + Sync + 'static,
    ) -> Arc<Self> {
        let limit = Arc::new(tests_max);
        Arc::new(Self { start: Box::new(start), started: OnceLock::new(), limit })
    }
}

/// Attaches a fixture's log when a test ends, also by a panic.
struct AttachLog<'a>(&'a dyn Fixture);

impl Drop for AttachLog<'_> {
    fn drop(&mut self) {
        report::attach("shared server", &self.0.log());
    }
}

/// The tests of one program. [`Suite::run`] runs them.
#[derive(Default)]
pub struct Suite {
    /// The prefix of the names that are added now.
    area: String,
    pub(super) tests: Vec<Test>,
}

impl Suite {
    /// Adds the tests of an area, with `area::` before their names.
    pub fn add_area(&mut self, area: &str, add: impl FnOnce(&mut Self)) {
        let outer = self.area.len();
        self.area.extend([area, "::"]);
        add(self);
        self.area.truncate(outer);
    }

    /// The full names of the tests that were added so far, of both tiers.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.tests.iter().map(|test| test.name.as_str())
    }

    /// Adds a test.
    pub fn add(&mut self, name: &str, run: impl FnOnce() -> Tested + Send + 'static) -> &mut Test {
        self.tests.push(Test::new(format!("{}{name}", self.area), run));
        self.tests.last_mut().expect("one was just added")
    }

    /// Adds a test that uses a shared fixture.
    pub fn add_with<T: Fixture>(
        &mut self,
        shared: &Arc<Shared<T>>,
        name: &str,
        run: impl FnOnce(&T) -> Tested + Send + 'static,
    ) -> &mut Test {
        // The last test to drop its reference stops the fixture.
        let (limit, shared) = (Arc::clone(&shared.limit), Arc::clone(shared));
        let test = self.add(name, move || {
            let fixture = shared.started.get_or_init(&shared.start).as_ref().map_err(Clone::clone);
            let fixture = fixture?;
            let _log = AttachLog(fixture);
            run(fixture)
        });
        test.limit = Some(limit);
        test
    }
}
