//! A list of tests, each with what it needs: tools, CPU time, a shared server.
//!
//! A test is named by the path of its function. A function with parameters has a test for each case, named
//! `path::case`.

use std::any::{Any, type_name};
use std::sync::{Arc, OnceLock};

use super::{Need, Tested, report};

/// One test. By default it takes a second, and uses a third of a core.
pub struct Test {
    pub(super) name: String,
    pub(super) run: Box<dyn FnOnce() -> Tested + Send>,
    pub(super) needs: Vec<Need>,
    pub(super) seconds: u32,
    pub(super) cpu_percent: u32,
    pub(super) is_portable: bool,
    pub(super) is_extended: bool,
    pub(super) limit: Option<Limit>,
    /// Its shared fixture, which stops when the last reference is dropped.
    pub(super) fixture: Option<Arc<dyn Any + Send + Sync>>,
}

/// The most tests that may run at a time, among those that hold clones of one limit. They run in one process.
pub(super) type Limit = Arc<usize>;

impl Test {
    pub(super) fn new(name: String, run: impl FnOnce() -> Tested + Send + 'static) -> Self {
        Self {
            name,
            run: Box::new(run),
            needs: Vec::new(),
            seconds: 1,
            cpu_percent: 33,
            is_portable: false,
            is_extended: false,
            limit: None,
            fixture: None,
        }
    }

    /// Declares tools or permissions that it needs.
    pub fn needs(&mut self, needs: &[Need]) -> &mut Self {
        self.needs.extend(needs);
        self
    }

    /// Estimates its duration on an idle machine, and how much of one core it uses meanwhile, including
    /// its child processes. The estimate only decides when it starts.
    pub fn takes(&mut self, seconds: u32, cpu_percent: u32) -> &mut Self {
        self.seconds = seconds;
        self.cpu_percent = cpu_percent;
        self
    }

    /// No other test runs beside it.
    pub fn exclusive(&mut self) -> &mut Self {
        self.cpu_percent = u32::MAX;
        self
    }

    /// It also passes against Apache Kafka. With `VLTAVA_TEST_BOOTSTRAP`, only such tests run.
    pub fn portable(&mut self) -> &mut Self {
        self.is_portable = true;
        self
    }

    /// Moves it to the extended tier, which has the long tests of other people's programs and of packaging.
    /// It then runs only if a filter selects it, or with `VLTAVA_TEST_TIER=extended`.
    pub fn extended(&mut self) -> &mut Self {
        self.extended_if(true)
    }

    /// Like [`Self::extended`], for some of the cases of a test.
    pub fn extended_if(&mut self, is_extended: bool) -> &mut Self {
        self.is_extended = is_extended;
        self
    }
}

/// What a test returns: [`Tested`], or nothing if it fails only by a panic.
pub trait TestResult {
    fn into_tested(self) -> Tested;
}

impl TestResult for Tested {
    fn into_tested(self) -> Tested {
        self
    }
}

impl TestResult for () {
    fn into_tested(self) -> Tested {
        Ok(())
    }
}

/// A server that several tests can share.
pub trait Fixture: Send + Sync + 'static {
    /// The end of its log, for the report of a failed test.
    fn log(&self) -> String;
}

/// A fixture that starts with the first test that uses it, and stops after the last one.
pub struct Shared<T> {
    start: Arc<dyn Fn() -> Tested<T> + Send + Sync>,
    started: Arc<OnceLock<Tested<T>>>,
    check: fn(&T) -> Tested,
    limit: Limit,
}

impl<T: Fixture> Shared<T> {
    /// At most `tests_max` tests use it at a time.
    pub fn new(tests_max: usize, start: impl Fn() -> Tested<T> + Send + Sync + 'static) -> Self {
        let limit = Arc::new(tests_max);
        Self { start: Arc::new(start), started: Arc::default(), check: |_| Ok(()), limit }
    }

    /// Makes each test that uses the fixture fail unless `check` passes after it.
    #[must_use]
    pub fn check_after_each_test(self, check: fn(&T) -> Tested) -> Self {
        Self { check, ..self }
    }
}

/// The body of a test that uses a fixture.
type RunWith<T> = Box<dyn FnOnce(&T) -> Tested + Send>;

/// Attaches a fixture's log when a test ends, also by a panic.
struct AttachLog<'a>(&'a dyn Fixture);

impl Drop for AttachLog<'_> {
    fn drop(&mut self) {
        report::attach("shared server", &self.0.log());
    }
}

/// The tests of one program. [`Suite::run`] runs them.
pub struct Suite {
    /// The path of the module that contains all tests. Their names are relative to it.
    root: &'static str,
    pub(super) tests: Vec<Test>,
}

impl Suite {
    /// `root` is the `module_path!()` of the module that contains all tests.
    pub fn new(root: &'static str) -> Self {
        Self { root, tests: Vec::new() }
    }

    /// The names of the tests that were added so far.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.tests.iter().map(|test| test.name.as_str())
    }

    /// Adds a function as a test.
    pub fn add<R: TestResult, F: FnOnce() -> R + Send + 'static>(&mut self, test: F) -> &mut Test {
        self.push(self.name(type_name::<F>(), None), Box::new(move || test().into_tested()))
    }

    /// Adds a function as a test that uses a shared fixture.
    pub fn add_with<T: Fixture, F: FnOnce(&T) -> Tested + Send + 'static>(
        &mut self,
        shared: &Shared<T>,
        test: F,
    ) -> &mut Test {
        self.push_with(shared, self.name(type_name::<F>(), None), Box::new(test))
    }

    /// Adds one case of a function with parameters. `call` calls the function with the arguments of the case.
    pub fn add_case<F: Send + 'static>(
        &mut self,
        test: F,
        case: &str,
        call: impl FnOnce(F) -> Tested + Send + 'static,
    ) -> &mut Test {
        self.push(self.name(type_name::<F>(), Some(case)), Box::new(move || call(test)))
    }

    /// Like [`Self::add_case`], for a test that uses a shared fixture.
    pub fn add_case_with<T: Fixture, F: Send + 'static>(
        &mut self,
        shared: &Shared<T>,
        test: F,
        case: &str,
        call: impl FnOnce(F, &T) -> Tested + Send + 'static,
    ) -> &mut Test {
        let name = self.name(type_name::<F>(), Some(case));
        self.push_with(shared, name, Box::new(move |fixture: &T| call(test, fixture)))
    }

    /// Calls `add`, and makes all tests that it adds [portable](Test::portable).
    pub fn add_portable(&mut self, add: impl FnOnce(&mut Self)) {
        let first = self.tests.len();
        add(self);
        for test in &mut self.tests[first..] {
            test.portable();
        }
    }

    /// Each function has its own type, whose name is the function's path. Closures and function pointers have
    /// no such name, and are rejected.
    fn name(&self, function: &str, case: Option<&str>) -> String {
        let path = function.strip_prefix(self.root).and_then(|path| path.strip_prefix("::"));
        let Some(path) = path.filter(|path| !path.contains("{{closure}}")) else {
            panic!("a test must be a function in {}, but it is {function}", self.root);
        };
        case.map_or_else(|| path.to_owned(), |case| format!("{path}::{case}"))
    }

    fn push(&mut self, name: String, run: Box<dyn FnOnce() -> Tested + Send>) -> &mut Test {
        self.tests.push(Test::new(name, run));
        self.tests.last_mut().expect("one was just added")
    }

    fn push_with<T: Fixture>(
        &mut self,
        shared: &Shared<T>,
        name: String,
        run: RunWith<T>,
    ) -> &mut Test {
        let started = Arc::clone(&shared.started);
        let start = Arc::clone(&shared.start);
        let check = shared.check;
        let run = move || {
            let fixture = started.get_or_init(|| start()).as_ref().map_err(Clone::clone)?;
            let _log = AttachLog(fixture);
            run(fixture)?;
            check(fixture)
        };
        let test = self.push(name, Box::new(run));
        test.limit = Some(Arc::clone(&shared.limit));
        test.fixture = Some(shared.started.clone());
        test
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::{Suite, Tested};

    fn zero_is_a_number() -> Tested {
        is_a_number("0")
    }

    fn is_a_number(text: &str) -> Tested {
        Ok(text.parse::<u8>().map(drop)?)
    }

    #[test]
    fn test_is_named_by_its_function_and_case() {
        let mut suite = Suite::new(module_path!());
        suite.add(zero_is_a_number);
        suite.add_case(is_a_number, "one", |test| test("1"));
        assert_eq!(suite.names().collect::<Vec<_>>(), ["zero_is_a_number", "is_a_number::one"]);
    }

    #[test]
    fn closure_and_function_pointer_are_rejected() {
        let suite = || Suite::new(module_path!());
        let pointer: fn() -> Tested = zero_is_a_number;
        assert!(catch_unwind(|| _ = suite().add(|| is_a_number("1"))).is_err());
        assert!(catch_unwind(|| _ = suite().add(pointer)).is_err());
    }
}
