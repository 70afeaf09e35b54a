//! Random commands against a model, which is a graph of names.

use std::collections::BTreeMap;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::ClusterVersion;
use crate::decide::configs::{ConfigChange, ConfigOperation, ConfigTarget, alter_all};
use crate::decide::statements::{begin_drop, finish_drop};
use crate::decide::{MorePartitions, TopicRef, check, create_partitions, delete_topics};
use crate::limits::{Maxima, UserLimits};
use crate::statements::Uses;
use crate::views::{Definition, ViewResult};

const NAMES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Table,
    View,
    Materialized,
    /// It writes nothing.
    Pipeline,
}

/// The kind of each object, and the names that it reads.
type Model = BTreeMap<String, (Kind, BTreeSet<String>)>;

struct Cluster {
    image: MetadataImage,
    config: BrokerConfig,
}

impl Cluster {
    fn new() -> Self {
        let mut image = MetadataImage::default();
        let version = ClusterVersion::V7;
        let (host, rack, listeners, external) = Default::default();
        let broker =
            MetadataRecord::Broker { node: 1, host, port: 1, rack, version, listeners, external };
        for record in [MetadataRecord::Version { version }, broker] {
            image.apply(image.applied, record).unwrap();
        }
        Self { image, config: crate::decide::tests::config(&[]) }
    }

    /// Applies a change, which must be one batch.
    fn commit<T>(
        &mut self,
        decide: impl FnOnce(
            &MetadataImage,
            &BrokerConfig,
            &mut dyn FnMut() -> TopicId,
        ) -> Vec<Decision<T>>,
    ) -> Result<(), ControlError> {
        let mut ids = (1..).map(|it| TopicId::from_bits(100 * self.image.applied.0 as u128 + it));
        let decisions = decide(&self.image, &self.config, &mut || ids.next().unwrap());
        let decided: Vec<_> = decisions.into_iter().collect::<Result<_, _>>()?;
        let records: Vec<_> = decided.into_iter().filter_map(|(record, _)| record).collect();
        assert!(records.iter().skip(1).all(|it| it.continues(&records[0])), "{records:?}");
        check::check(&self.image, &records).unwrap();
        for record in records {
            let record = MetadataRecord::decode(&record.encode()).unwrap();
            self.image.apply(self.image.applied, record).unwrap();
        }
        Ok(())
    }

    fn id(&self, name: &str) -> RelationId {
        let view = self.image.views.named(name).map(|(id, _)| id);
        view.unwrap_or_else(|| self.image.topic(name).unwrap().id)
    }

    fn view(&self, name: &str, reads: &BTreeSet<String>) -> View {
        View {
            name: name.to_owned(),
            owner: "User:ada".to_owned(),
            dialect: 3,
            definition: Definition {
                text: self.image.applied.to_string(),
                ..Definition::default()
            },
            inputs: reads.iter().map(|it| (it.clone(), self.id(it))).collect(),
        }
    }

    /// A statement with the copies and the topics that the binder would find.
    fn statement(&self, name: &str, reads: &BTreeSet<String>, is_view: bool) -> NewStatement {
        let mut uses = Uses { is_view, ..Uses::default() };
        let mut unvisited: Vec<_> = reads.iter().cloned().collect();
        while let Some(input) = unvisited.pop() {
            if let Some(copy) = self.image.copy_of_view(self.id(&input)) {
                unvisited.extend(copy.inputs.values().cloned());
                uses.views.insert(input, copy);
            } else {
                uses.reads.insert(input, 1);
            }
        }
        if is_view {
            uses.table = Some(name.to_owned());
            uses.writes = [name.to_owned(), format!("{name}{ERRORS_SUFFIX}")].into();
            uses.result = Some(ViewResult::default());
        }
        let (name, text, owner) = (name.to_owned(), String::new(), "User:ada ::1".to_owned());
        NewStatement { name, text, dialect: 3, owner, uses, mode: Mode::Create }
    }

    fn create(
        &mut self,
        name: &str,
        kind: Kind,
        reads: &BTreeSet<String>,
    ) -> Result<(), ControlError> {
        let (view, new) =
            (self.view(name, reads), self.statement(name, reads, kind == Kind::Materialized));
        let topics: Vec<_> = new.uses.writes.iter().map(|it| topic(it, None)).collect();
        let table = topic(name, Some(name));
        match kind {
            Kind::Table => {
                self.commit(|image, config, ids| create_table(image, &table, config, ids))
            }
            Kind::View => {
                self.commit(|image, _, ids| vec![define(image, None, (None, &view), ids)])
            }
            Kind::Materialized => self.commit(|image, config, ids| {
                define_with_topics(image, None, (&new, &topics), config, ids)
            }),
            Kind::Pipeline => self.commit(|image, _, _| vec![define_limited(image, None, &new)]),
        }
    }

    fn drop_all(&mut self, request: &DropRequest) -> Result<(), ControlError> {
        let plan = plan_drop(&self.image, request)?;
        self.commit(|image, config, _| drop(image, (request, &plan), config))
    }

    fn configure(
        &mut self,
        topic: &str,
        key: &str,
        operation: ConfigOperation,
    ) -> Result<(), ControlError> {
        let target = ConfigTarget::Topic(topic.to_owned());
        let change =
            ConfigChange { target, replaces: false, operations: vec![(key.to_owned(), operation)] };
        self.commit(|image, config, _| alter_all(image, &[change], config))
    }

    /// Completes the drops as the keeper does, and starts again from a snapshot.
    fn settle(&mut self) {
        for (name, statement) in self.image.statements.clone().iter() {
            if statement.phase == Phase::Dropping {
                self.commit(|image, _, _| finish_drop(image, &statement.fence(name))).unwrap();
            }
        }
        let records: Vec<_> = self.image.snapshot().collect();
        let first = std::mem::take(&mut self.image).applied;
        for (offset, record) in (first.0..).zip(records) {
            self.image.apply(vltava_protocol::ids::Offset(offset), record).unwrap();
        }
    }

    fn kinds(&self) -> BTreeMap<String, Kind> {
        let image = &self.image;
        let mut kinds: BTreeMap<_, _> =
            image.views.all().map(|(_, it)| (it.name.clone(), Kind::View)).collect();
        for topic in image.topics() {
            match image.view_owning(&topic.name) {
                Some(view) => kinds.insert(view.to_owned(), Kind::Materialized),
                None => kinds.insert(topic.name.to_string(), Kind::Table),
            };
        }
        let running = image.statements.iter().filter(|(_, it)| it.phase != Phase::Dropping);
        for (name, statement) in running {
            assert!(statement.uses.writes.iter().all(|it| image.topic(it).is_some()), "{name}");
            kinds.entry(name.clone()).or_insert(Kind::Pipeline);
        }
        kinds
    }
}

fn topic(name: &str, declared_as: Option<&str>) -> NewTopic {
    let configs =
        declared_as.map(|it| (TABLE.to_owned(), Some(declaration(it)))).into_iter().collect();
    NewTopic {
        name: name.to_owned(),
        partitions: 1,
        replication_factor: 1,
        configs,
        ..NewTopic::default()
    }
}

fn declaration(name: &str) -> String {
    format!("CREATE TABLE \"{name}\" (id integer)")
}

/// An object and all that read it, directly or through objects for which `passes` is true.
fn downstream(model: &Model, name: &str, passes: fn(Kind) -> bool) -> BTreeSet<String> {
    let readers = model.iter().filter(|(_, (_, reads))| reads.contains(name));
    let all = readers.flat_map(|(reader, (kind, _))| {
        if passes(*kind) { downstream(model, reader, passes) } else { [reader.clone()].into() }
    });
    all.chain([name.to_owned()]).collect()
}

/// Runs a random command, and changes the model as if it had succeeded. Returns its name, and whether it
/// should and does succeed.
fn step(
    rng: &mut ChaCha8Rng,
    cluster: &mut Cluster,
    model: &mut Model,
) -> (&'static str, bool, bool) {
    let [name, other] = [(); 2].map(|()| (*NAMES.choose(rng).unwrap()).to_owned());
    let relations: Vec<_> = model.keys().filter(|it| *it != "p").cloned().collect();
    let reads: BTreeSet<_> = (0..2).filter_map(|_| relations.choose(rng).cloned()).collect();
    let kind = model.get(&name).map(|it| it.0);
    let (command, expected, result) = match (rng.random_range(0..9), kind) {
        (0, _) if model.remove("p").is_some() => {
            ("drop pipeline", true, cluster.commit(|image, _, _| vec![begin_drop(image, "p")]))
        }
        (0, _) => {
            model.insert("p".to_owned(), (Kind::Pipeline, reads.clone()));
            ("create pipeline", true, cluster.create("p", Kind::Pipeline, &reads))
        }
        (1 | 2, Some(_)) => {
            let cascades = rng.random_bool(0.5);
            let all = downstream(model, &name, |_| true);
            model.retain(|name, _| !all.contains(name));
            let request =
                DropRequest { ids: [cluster.id(&name)].into(), cascades, deletes_tables: true };
            ("drop", all.len() == 1 || cascades && !all.contains("p"), cluster.drop_all(&request))
        }
        (3 | 4, Some(Kind::View)) => {
            let all = downstream(model, &name, |kind| kind == Kind::View);
            let expected =
                all.is_disjoint(&reads) && all.iter().all(|it| model[it].0 == Kind::View);
            let (id, view) = (cluster.id(&name), cluster.view(&name, &reads));
            model.insert(name, (Kind::View, reads));
            (
                "replace",
                expected,
                cluster.commit(|image, _, ids| vec![define(image, None, (Some(id), &view), ids)]),
            )
        }
        (5 | 6, Some(Kind::View)) => {
            let (id, expected) = (cluster.id(&name), !model.contains_key(&other));
            let view = model.remove(&name).unwrap();
            model.insert(other.clone(), view);
            for (_, reads) in model.values_mut() {
                if reads.remove(&name) {
                    reads.insert(other.clone());
                }
            }
            (
                "rename",
                expected,
                cluster.commit(|image, _, _| vec![rename(image, (id, &name), &other)]),
            )
        }
        _ => {
            let new =
                *[Kind::Table, Kind::View, Kind::View, Kind::Materialized].choose(rng).unwrap();
            let reads = if new == Kind::Table { BTreeSet::new() } else { reads };
            model.insert(name.clone(), (new, reads.clone()));
            ("create", kind.is_none(), cluster.create(&name, new, &reads))
        }
    };
    (command, expected, result.is_ok())
}

#[test]
fn random_commands_equal_a_model_and_leave_no_topic_behind() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..20 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let (mut cluster, mut model) = (Cluster::new(), Model::new());
        for at in 0..100 {
            let mut changed = model.clone();
            let (command, expected, has_succeeded) = step(&mut rng, &mut cluster, &mut changed);
            assert_eq!(has_succeeded, expected, "seed {seed}, step {at}: {command} in {model:?}");
            outcomes.insert((command, expected));
            if expected {
                model = changed;
            }
            let kinds = model.iter().map(|(name, (kind, _))| (name.clone(), *kind)).collect();
            assert_eq!(cluster.kinds(), kinds, "seed {seed}, step {at}: {command}");
            cluster.settle();
        }
    }
    assert_eq!(outcomes.len(), 10, "{outcomes:?}");
}

#[test]
fn clients_cannot_change_the_topic_of_a_view_or_take_its_name() {
    let mut cluster = Cluster::new();
    let none = BTreeSet::new();
    for (name, kind) in [("t", Kind::Table), ("v", Kind::View), ("m", Kind::Materialized)] {
        cluster.create(name, kind, &none).unwrap();
    }
    let set = |value: &str| ConfigOperation::Set(value.to_owned());
    let more = MorePartitions { topic: "m".to_owned(), count: 2, ..MorePartitions::default() };
    let mut routed = cluster.statement("p", &none, false);
    routed.uses.prefix = Some("m".to_owned());
    for result in [
        cluster
            .commit(|image, config, _| delete_topics(image, &[TopicRef::Name("m".into())], config)),
        cluster.commit(|image, config, _| {
            delete_topics(image, &[TopicRef::Name("m.errors".into())], config)
        }),
        cluster.commit(|image, _, _| create_partitions(image, &[more])),
        cluster.commit(|image, config, ids| create_topics(image, &[topic("v", None)], config, ids)),
        cluster.commit(|image, config, ids| {
            create_topics(image, &[topic("x", Some("v"))], config, ids)
        }),
        cluster.commit(|image, _, _| vec![begin_drop(image, "m")]),
        cluster.commit(|image, _, _| vec![define_limited(image, None, &routed)]),
        cluster.configure("m", "cleanup.policy", set("delete")),
        cluster.configure("m.errors", "cleanup.policy", set("compact")),
        cluster.configure("m", "backup.enable", set("false")),
        cluster.configure("m", TABLE, set(&declaration("m"))),
        cluster.configure("t", TABLE, set(&declaration("v"))),
        cluster.configure("t", TABLE, set(&declaration("m"))),
    ] {
        assert!(matches!(result, Err(ControlError::View(_))), "{result:?}");
    }
    cluster.configure("m", "segment.ms", set("1000")).unwrap();
}

#[test]
fn only_a_table_that_sql_has_created_and_kept_declared_is_deleted() {
    let mut cluster = Cluster::new();
    for name in ["created", "redeclared"] {
        cluster.create(name, Kind::Table, &BTreeSet::new()).unwrap();
    }
    let copied = [topic("copied", Some("copied"))];
    cluster.commit(|image, config, ids| create_topics(image, &copied, config, ids)).unwrap();
    for operation in [ConfigOperation::Delete, ConfigOperation::Set(declaration("redeclared"))] {
        cluster.configure("redeclared", TABLE, operation).unwrap();
    }
    let ids: BTreeSet<_> = cluster.image.topics().map(|topic| topic.id).collect();
    for (deletes_tables, expected) in [(false, &[][..]), (true, &["created"])] {
        let request = DropRequest { ids: ids.clone(), cascades: false, deletes_tables };
        let plan = plan_drop(&cluster.image, &request).unwrap();
        assert!(plan.deleted.iter().eq(expected) && plan.undeclared.len() == 3 - expected.len());
    }
}

#[test]
fn table_of_a_dropped_pipeline_is_orphaned_in_snapshots_until_it_is_declared_anew() {
    let mut cluster = Cluster::new();
    let none = BTreeSet::new();
    cluster.create("t", Kind::Table, &none).unwrap();
    let (id, mut writer) = (cluster.id("t"), cluster.statement("p", &none, false));
    writer.uses.table = Some("t".to_owned());
    writer.uses.writes = ["t".to_owned()].into();
    let is_orphaned_after_snapshot = |cluster: &mut Cluster| {
        cluster.settle();
        cluster.image.is_orphaned_table(id)
    };
    cluster.commit(|image, _, _| vec![define_limited(image, None, &writer)]).unwrap();
    assert!(!is_orphaned_after_snapshot(&mut cluster));
    cluster.commit(|image, _, _| vec![begin_drop(image, "p")]).unwrap();
    assert!(is_orphaned_after_snapshot(&mut cluster));
    cluster.configure("t", "segment.ms", ConfigOperation::Set("1000".to_owned())).unwrap();
    assert!(is_orphaned_after_snapshot(&mut cluster));
    let mut redeclared = Cluster { image: cluster.image.clone(), ..Cluster::new() };
    redeclared.configure("t", TABLE, ConfigOperation::Set(declaration("u"))).unwrap();
    assert!(!is_orphaned_after_snapshot(&mut redeclared));

    // No node could apply a snapshot that names a deleted topic.
    let topics = [TopicRef::Name("t".into())];
    cluster.commit(|image, config, _| delete_topics(image, &topics, config)).unwrap();
    assert!(!is_orphaned_after_snapshot(&mut cluster));
}

#[test]
fn change_that_was_prepared_before_another_one_is_rejected() {
    let mut cluster = Cluster::new();
    cluster.create("v", Kind::View, &BTreeSet::new()).unwrap();
    let (id, reads) = (cluster.id("v"), ["v".to_owned()].into());
    let request = DropRequest { ids: [id].into(), cascades: true, deletes_tables: true };
    let authorized = plan_drop(&cluster.image, &request).unwrap();
    let (pipeline, replacement) =
        (cluster.statement("p", &reads, false), cluster.view("v", &BTreeSet::new()));
    cluster
        .commit(|image, _, ids| vec![define(image, None, (Some(id), &replacement), ids)])
        .unwrap();
    cluster.create("w", Kind::View, &reads).unwrap();
    for result in [
        cluster.commit(|image, config, _| drop(image, (&request, &authorized), config)),
        cluster.commit(|image, _, _| vec![define_limited(image, None, &pipeline)]),
    ] {
        assert_eq!(result, Err(ViewRejection::Changed.into()));
    }
}

/// dbt replaces the inputs of a model in parallel.
#[test]
fn concurrent_cascades_share_a_dependent() {
    let mut cluster = Cluster::new();
    cluster.create("a", Kind::View, &BTreeSet::new()).unwrap();
    cluster.create("b", Kind::View, &BTreeSet::new()).unwrap();
    cluster.create("both", Kind::View, &["a".to_owned(), "b".to_owned()].into()).unwrap();
    let prepared = ["a", "b"].map(|name| {
        let ids = [cluster.id(name)].into();
        let request = DropRequest { ids, cascades: true, deletes_tables: true };
        (plan_drop(&cluster.image, &request).unwrap(), request)
    });
    for (authorized, request) in &prepared {
        cluster.commit(|image, config, _| drop(image, (request, authorized), config)).unwrap();
    }
    assert_eq!(cluster.image.views.all().count(), 0);
}

#[test]
fn reader_is_rejected_if_an_input_was_declared_anew_after_binding() {
    let mut cluster = Cluster::new();
    cluster.create("t", Kind::Table, &BTreeSet::new()).unwrap();
    let (bound, new) =
        (cluster.image.clone(), cluster.statement("m", &["t".to_owned()].into(), true));
    let view = cluster.view("v", &["t".to_owned()].into());
    cluster.configure("t", "segment.ms", ConfigOperation::Set("1000".to_owned())).unwrap();
    assert_eq!(check_inputs(&cluster.image, &bound, &new), Ok(()));
    assert_eq!(check_view_inputs(&cluster.image, &bound, &view), Ok(()));
    cluster.configure("t", TABLE, ConfigOperation::Delete).unwrap();
    assert_eq!(check_inputs(&cluster.image, &bound, &new), Err(ViewRejection::Changed));
    assert_eq!(check_view_inputs(&cluster.image, &bound, &view), Err(ViewRejection::Changed));
}

#[test]
fn declaration_of_a_table_that_a_view_reads_can_only_be_extended() {
    for kind in [Kind::Pipeline, Kind::View, Kind::Materialized] {
        let mut cluster = Cluster::new();
        cluster.create("t", Kind::Table, &BTreeSet::new()).unwrap();
        cluster.create("r", kind, &["t".to_owned()].into()).unwrap();
        let replaced = check_declaration(&cluster.image, "t", &|_| false);
        assert_eq!(replaced.is_ok(), kind == Kind::Pipeline, "{kind:?}");
        assert_eq!(check_declaration(&cluster.image, "t", &|old| old == declaration("t")), Ok(()));
    }
}

#[test]
fn plain_views_count_toward_the_bytes_of_their_owner() {
    let mut cluster = Cluster::new();
    let limits = UserLimits::new(Maxima::unlimited().with(Limit::PipelineBytes, 600));
    let by = Some(Limited { user: "ada", limits: &limits });
    for (name, fits) in [("a", true), ("b", true), ("c", false)] {
        let view = cluster.view(name, &BTreeSet::new());
        let result = cluster.commit(|image, _, ids| vec![define(image, by, (None, &view), ids)]);
        assert_eq!(result.is_ok(), fits, "{name}");
    }
}
