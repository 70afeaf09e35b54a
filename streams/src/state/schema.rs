//! The schema of each store: its name and the shape of its values, stored in the changelog. So a changed
//! program can neither lose a store unnoticed nor misread it.
//!
//! Nodes may run different versions of a program, during an upgrade or a rollback. So stores that this
//! version does not have are kept for the version that does. The operator only has to act if state would be
//! lost, or if an operator would continue with another operator's store.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use vltava_protocol::format::{Newer, from_json};

use crate::bugs::{Bug, planted};
use crate::operator_kind::OperatorKind;
use crate::state::changelog::{RETURNING, SCHEMAS, clear_stores, inbox_prefix};
use crate::state::store::{StateStore, StoreId};

/// The separator between a shape and the version that the program sets.
const VERSION: &str = " version ";

/// The stores by name, each with its shape: operator, value format, format of numeric keys, version.
pub(crate) type StoreSchemas = BTreeMap<String, String>;

/// The stores that the running program expects.
#[derive(Debug)]
pub(crate) struct ExpectedStores<'p> {
    pub(crate) pipeline: &'p str,
    /// The stores of this task.
    pub(crate) here: StoreSchemas,
    /// The names of the stores in the pipeline's other tasks.
    pub(crate) elsewhere: BTreeSet<String>,
    /// The stores to remove: see [`forget`](crate::Topology::forget).
    pub(crate) forgotten: &'p BTreeSet<String>,
}

/// The schema of a store in the changelog.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct StoredSchema {
    shape: String,
    /// The running program does not have this store.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_away: bool,
}

/// How the schemas have changed when a task is activated.
#[derive(PartialEq, Eq, Default, Debug)]
pub(crate) struct SchemaChange {
    /// The new schemas must be written.
    pub(crate) is_new: bool,
    /// Stores that are used again, after a version that did not have them.
    pub(crate) returning_stores: Vec<String>,
}

/// The operator that has written a store of this shape.
fn operator_of(shape: &str) -> Option<OperatorKind> {
    OperatorKind::from_name(shape.split(' ').next()?, false)
}

/// Whether the operator of this shape only broadcasts its records, and has no state by key.
pub(crate) fn is_broadcast(shape: &str) -> bool {
    operator_of(shape) == Some(OperatorKind::Broadcast)
}

/// Whether a store of this shape has only the events that wait for a worker, and no state by key.
pub(crate) fn is_inbox(shape: &str) -> bool {
    operator_of(shape).is_some_and(OperatorKind::has_only_inbox)
}

/// The number of events that wait for a worker in a store.
fn events_in(rows: &StateStore, name: &str, shape: &str) -> usize {
    if !operator_of(shape).is_some_and(OperatorKind::calls_worker) {
        return 0;
    }
    rows.scan_prefix(&inbox_prefix(name)).count()
}

/// Logs the number of events that are discarded with a store, if it has any.
fn warn_of_events(rows: &StateStore, pipeline: &str, store: &str, shape: &str) {
    let events = events_in(rows, store, shape);
    if events > 0 {
        tracing::warn!(pipeline, store, events, "discarding events that wait for a worker");
    }
}

/// Compares the stored schemas with those of the program, and updates them. An error says why the task cannot
/// continue. `has_read`: the task does not start at the beginning of its inputs.
pub(crate) fn reconcile(
    rows: &mut StateStore,
    wanted: &ExpectedStores<'_>,
    has_read: bool,
) -> Result<SchemaChange, String> {
    let before = known(rows)?;
    let mut known = before.clone();
    let mut gone = Vec::new();
    let mut leaving = Vec::new();
    let mut returning_stores = Vec::new();
    for (name, StoredSchema { shape, is_away }) in &before {
        let is_forgotten = wanted.forgotten.contains(name) || planted(Bug::OthersForgotten);
        let events = || events_in(rows, name, shape);
        match wanted.here.get(name) {
            Some(wanted) if is_same(shape, wanted) => {
                returning_stores.extend(is_away.then(|| name.clone()));
                known.insert(name.clone(), StoredSchema { shape: wanted.clone(), is_away: false });
            }
            _ if is_forgotten => {
                gone.push(name.clone());
                known.remove(name);
            }
            _ if is_inbox(shape) && events() == 0 => _ = known.remove(name),
            _ if events() > 0 => {
                return Err(format!(
                    "records wait for a worker in the store {name:?} ({} in this task), which these tasks \
                     no longer have in that form: run the former version until it has sent them, or \
                     discard them and the store with {}",
                    events(),
                    forgetting(wanted.pipeline, name)
                ));
            }
            Some(other) => {
                return Err(format!(
                    "the store {name:?} was written by `{shape}`, and the program now uses it \
                     for `{other}`: give the new store another name, or discard the old store \
                     with {}",
                    forgetting(wanted.pipeline, name)
                ));
            }
            None if wanted.elsewhere.contains(name) => {
                return Err(format!(
                    "the store {name:?} belongs to other tasks now, which would begin without state: rebuild it with \
                     `vltava pipeline reset {} --to-earliest`, or discard the old store with {}",
                    wanted.pipeline,
                    forgetting(wanted.pipeline, name)
                ));
            }
            None => {
                leaving.extend((!is_away).then_some(name));
                known.insert(name.clone(), StoredSchema { shape: shape.clone(), is_away: true });
            }
        }
    }
    for (name, shape) in wanted.here.iter().filter(|(name, _)| !known.contains_key(*name)) {
        if let Some(former) = leaving.iter().find(|former| is_same(&before[**former].shape, shape))
        {
            return Err(format!(
                "the store {name:?} is new, and the program no longer has {former:?}, which is of the same shape: \
                 give it its old name back, or discard the old store with {}",
                forgetting(wanted.pipeline, former)
            ));
        }
    }
    let is_new = |name: &String| !before.contains_key(name) || returning_stores.contains(name);
    let mut spread = wanted.here.iter().filter(|(_, shape)| is_broadcast(shape));
    if let Some((name, _)) = spread.find(|(name, _)| has_read && is_new(name)) {
        return Err(format!(
            "the global table {name:?} is new, but its topic was read already: process the input again with \
             `vltava pipeline reset {} --to-earliest`, or go back to the former version",
            wanted.pipeline
        ));
    }
    for (name, shape) in &wanted.here {
        let here = || StoredSchema { shape: shape.clone(), is_away: false };
        known.entry(name.clone()).or_insert_with(here);
    }
    for name in &gone {
        warn_of_events(rows, wanted.pipeline, name, &before[name].shape);
    }
    if !gone.is_empty() {
        clear_stores(rows, &gone);
    }
    if !returning_stores.is_empty() {
        rows.put(StoreId::TASK, RETURNING, Some(b""));
    }
    let is_new = known != before;
    if is_new {
        write(rows, &known);
    }
    Ok(SchemaChange { is_new, returning_stores })
}

/// Starts to remove a store, unless the running program uses it. Returns whether it exists.
pub(crate) fn forget(
    rows: &mut StateStore,
    wanted: &ExpectedStores<'_>,
    name: &str,
) -> Result<bool, String> {
    let mut known = known(rows)?;
    let Some(StoredSchema { shape, .. }) = known.get(name) else { return Ok(false) };
    if wanted.here.get(name).is_some_and(|wanted| is_same(shape, wanted)) {
        return Err(format!(
            "{} uses {name:?}: `vltava pipeline reset` deletes all of its state",
            wanted.pipeline
        ));
    }
    warn_of_events(rows, wanted.pipeline, name, shape);
    known.remove(name);
    write(rows, &known);
    clear_stores(rows, &[name.to_owned()]);
    Ok(true)
}

fn known(rows: &StateStore) -> Result<BTreeMap<String, StoredSchema>, String> {
    let Some(row) = rows.get(StoreId::TASK, SCHEMAS) else { return Ok(BTreeMap::new()) };
    from_json(row).map_err(|_| Newer::new("its state").to_string())
}

fn write(rows: &mut StateStore, known: &BTreeMap<String, StoredSchema>) {
    let row = serde_json::to_vec(known).expect("its keys are texts");
    rows.put(StoreId::TASK, SCHEMAS, Some(&row));
}

fn forgetting(pipeline: &str, name: &str) -> String {
    format!("`vltava pipeline forget {pipeline} {name}`, or `forget({name:?})` in the program")
}

/// Whether a store of one shape can be used with another. Fields may be added or removed, but not replaced:
/// that would be another type. Formats that do not read single fields list none.
fn is_same(known: &str, wanted: &str) -> bool {
    let (known, wanted) = (parts(known), parts(wanted));
    let is_one = |(known, wanted): (&Part<'_>, &Part<'_>)| {
        let are_known = known.fields.iter().all(|field| wanted.fields.contains(field));
        let are_wanted = wanted.fields.iter().all(|field| known.fields.contains(field));
        known.word == wanted.word && (are_known || are_wanted)
    };
    known.1 == wanted.1
        && known.0.len() == wanted.0.len()
        && known.0.iter().zip(&wanted.0).all(is_one)
}

/// A word of a shape. `json{count,sum}` has fields.
struct Part<'s> {
    word: &'s str,
    fields: Vec<&'s str>,
}

impl<'s> Part<'s> {
    fn new(word: &'s str) -> Self {
        let (word, fields) = word.split_once('{').unwrap_or((word, ""));
        let fields = fields.trim_end_matches('}').split(',').filter(|field| !field.is_empty());
        Self { word, fields: fields.collect() }
    }
}

/// The words of a shape, and its version.
fn parts(shape: &str) -> (Vec<Part<'_>>, Option<&str>) {
    let (words, version) = shape.split_once(VERSION).map_or((shape, None), |(a, b)| (a, Some(b)));
    (words.split_whitespace().map(Part::new).collect(), version)
}

/// The same shape with another version.
pub(crate) fn with_version(shape: &str, version: &str) -> String {
    let shape = shape.split(VERSION).next().unwrap_or_default();
    format!("{shape}{VERSION}{version}")
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::Timestamp;

    use super::*;
    use crate::state::changelog::{
        CLEARING, begin_clearing, clear_some, global_prefix, store_prefix,
    };

    fn kept(stores: &[(&str, &str)]) -> StoreSchemas {
        stores.iter().map(|(name, shape)| ((*name).to_owned(), (*shape).to_owned())).collect()
    }

    struct Task {
        rows: StateStore,
        forgotten: BTreeSet<String>,
        elsewhere: BTreeSet<String>,
    }

    impl Task {
        fn new() -> Self {
            let forgotten = BTreeSet::new();
            let elsewhere = BTreeSet::new();
            Self { rows: StateStore::default(), forgotten, elsewhere }
        }

        /// Reconciles with a program that has these stores.
        fn reconcile(&mut self, stores: &[(&str, &str)]) -> Result<Vec<String>, String> {
            let Self { rows, forgotten, elsewhere } = self;
            let here = kept(stores);
            let elsewhere = elsewhere.clone();
            let wanted = ExpectedStores { pipeline: "p", here, elsewhere, forgotten };
            reconcile(rows, &wanted, false).map(|adopted| adopted.returning_stores)
        }

        fn fill(&mut self, store: &str) {
            self.rows.put_by_full_key(&[&store_prefix(store)[..], b"key"].concat(), Some(b"value"));
            let store = self.rows.open(&store_prefix(store));
            self.rows.set_timer(Timestamp(7), store, b"key");
        }

        /// The number of rows and timers of a store.
        fn left(&mut self, store: &str) -> usize {
            while self.rows.get(StoreId::TASK, CLEARING).is_some() {
                clear_some(&mut self.rows, 1);
            }
            let prefix = store_prefix(store);
            let is_of = |key: &[u8]| key.windows(prefix.len()).any(|it| it == prefix);
            self.rows.scan_after(b"").filter(|(key, _)| is_of(key)).count()
        }
    }

    #[test]
    fn stores_of_another_version_are_kept() {
        let mut task = Task::new();
        let (old, new) =
            ([("a", "aggregate int64")], [("a", "aggregate int64"), ("b", "table json")]);
        assert_eq!(task.reconcile(&old), Ok(vec![]));
        assert_eq!(task.reconcile(&new), Ok(vec![]));
        for store in ["a", "b"] {
            task.fill(store);
        }
        for _ in 0..2 {
            assert_eq!(task.reconcile(&old), Ok(vec![]), "the new version is taken back");
            assert_eq!(task.reconcile(&old), Ok(vec![]));
            assert_eq!(task.reconcile(&new), Ok(vec!["b".to_owned()]));
        }
        assert_eq!((task.left("a"), task.left("b")), (2, 2));
    }

    #[test]
    fn incompatible_store_stops_the_task_unless_forgotten() {
        let mut task = Task::new();
        assert_eq!(task.reconcile(&[("a", "aggregate int64"), ("ab", "dedup ")]), Ok(vec![]));
        for store in ["a", "ab"] {
            task.fill(store);
        }
        let other = task.reconcile(&[("a", "aggregate json"), ("ab", "dedup ")]).unwrap_err();
        assert!(other.contains("vltava pipeline forget p a"), "{other}");
        let renamed = [("ab", "dedup "), ("c", "aggregate int64")];
        assert!(task.reconcile(&renamed).unwrap_err().contains("forget(\"a\")"));
        task.elsewhere.insert("a".to_owned());
        assert!(task.reconcile(&[("ab", "dedup ")]).unwrap_err().contains("other tasks"));
        assert_eq!((task.left("a"), task.left("ab")), (2, 2));

        task.forgotten.insert("a".to_owned());
        assert_eq!(task.reconcile(&renamed), Ok(vec![]));
        assert_eq!((task.left("a"), task.left("ab")), (0, 2), "its row and its timer");
    }

    #[test]
    fn global_table_can_be_forgotten_during_a_reset() {
        for is_reset_first in [false, true] {
            let mut rows = StateStore::default();
            for store in ["prices", "others"] {
                rows.put_by_full_key(&[&global_prefix(store)[..], b"key"].concat(), Some(b"value"));
            }
            if is_reset_first {
                begin_clearing(&mut rows);
            }
            clear_stores(&mut rows, &["prices".to_owned()]);
            begin_clearing(&mut rows);
            rows.put_by_full_key(&[&store_prefix("counts")[..], b"key"].concat(), Some(b"value"));
            while rows.get(StoreId::TASK, CLEARING).is_some() {
                clear_some(&mut rows, 1);
            }
            let left: Vec<_> = rows.scan_after(b"").map(|(key, _)| key.to_vec()).collect();
            assert_eq!(left, [[&global_prefix("others")[..], b"key"].concat()]);
        }
    }

    #[test]
    fn only_an_unused_store_can_be_forgotten() {
        let mut task = Task::new();
        task.reconcile(&[("a", "aggregate int64"), ("b", "table json")]).unwrap();
        for store in ["a", "b"] {
            task.fill(store);
        }
        task.reconcile(&[("a", "aggregate int64")]).unwrap();
        let here = kept(&[("a", "aggregate int64")]);
        let forgotten = BTreeSet::new();
        let elsewhere = BTreeSet::new();
        let wanted = ExpectedStores { pipeline: "p", here, elsewhere, forgotten: &forgotten };
        assert!(forget(&mut task.rows, &wanted, "a").unwrap_err().contains("reset"));
        assert_eq!(forget(&mut task.rows, &wanted, "b"), Ok(true));
        assert_eq!(forget(&mut task.rows, &wanted, "b"), Ok(false));
        assert_eq!((task.left("a"), task.left("b")), (2, 0));
    }

    #[test]
    fn shape_depends_only_on_the_stored_data() {
        for (known, wanted, expected) in [
            ("aggregate int64", "aggregate int64", true),
            ("aggregate int64", "aggregate json", false),
            ("aggregate int64", "aggregate int64 by int32", false),
            ("aggregate json{a}", "aggregate json", true),
            ("aggregate json{a}", "aggregate json{a,b}", true),
            ("aggregate json{a,b}", "aggregate json{b}", true),
            ("aggregate json{qty}", "aggregate json{total}", false),
            ("aggregate json{n,qty}", "aggregate json{n,total}", false),
            ("aggregate int64", "aggregate int64 version 2", false),
            ("aggregate int64 version sum(a)", "aggregate int64 version sum(b)", false),
            ("aggregate int64 version sum(a)", "aggregate int64 version sum(a)", true),
        ] {
            assert_eq!(is_same(known, wanted), expected, "{known}, then {wanted}");
        }
        assert_eq!(with_version(&with_version("table json", "1"), "2"), "table json version 2");
    }
}
