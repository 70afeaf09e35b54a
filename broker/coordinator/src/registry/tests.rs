//! The registry on a log in memory, driven as the node drives it.

use serde_json::json;
use vltava_protocol::ids::Timestamp;
use vltava_schemas::SchemaType;

use super::records::Record;
use super::*;

mod lookups;
mod random;

const NOW: Timestamp = Timestamp(1_000_000_000);

#[derive(Default)]
struct Scene {
    log: Vec<Record>,
    registry: Registry,
    /// The highest id in the metadata.
    stored_id: u32,
    is_strict: bool,
    /// If set, only this many records of the next decision are committed.
    commits: Option<usize>,
}

impl Scene {
    fn append(&mut self, key: &str, value: Option<&str>) {
        let bytes = |text: &str| Bytes::from(text.to_owned());
        self.commit(Decision {
            records: vec![(bytes(key), value.map(bytes))],
            response: Response::Done,
        });
    }

    fn commit(&mut self, decision: Decision) -> Response {
        for (key, value) in
            decision.records.into_iter().take(self.commits.take().unwrap_or(usize::MAX))
        {
            self.registry.apply(Some(&key), value.as_deref());
            self.log.push((key, value));
        }
        decision.response
    }

    /// Compacts the first `end` records by the bytes of their keys, and loads the log again.
    fn compact_and_restart(&mut self, end: usize) {
        let tail = self.log.split_off(end);
        let mut seen = BTreeSet::new();
        self.log.reverse();
        self.log.retain(|(key, value)| seen.insert(key.clone()) && value.is_some());
        self.log.reverse();
        self.log.extend(tail);
        self.registry = Registry::default();
        for (key, value) in &self.log {
            self.registry.apply(Some(key), value.as_deref());
        }
    }

    fn restart(&mut self) {
        self.compact_and_restart(self.log.len());
    }

    /// The version and the id, or the error code.
    fn register(&mut self, subject: &str, new: impl Into<NewSchema>) -> Result<(i32, u32), u32> {
        let version = self.try_register(subject, &new.into()).map_err(|error| error.code())?;
        Ok((version.version, version.id))
    }

    fn try_register(
        &mut self,
        subject: &str,
        new: &NewSchema,
    ) -> Result<SubjectVersion, RegistryError> {
        let basis = self.registry.basis(subject, new, Purpose::Register)?;
        if let Some(existing) = basis.lookup(&Source::parse)? {
            return Ok(existing);
        }
        let prepared = basis.prepare(&Source::parse, self.is_strict)?;
        let decision = self.registry.register(&basis, prepared, self.stored_id, NOW)?;
        let Response::Version(version) = self.commit(decision) else { panic!("not a version") };
        Ok(version)
    }

    fn change(&mut self, change: &Change) -> Result<Response, u32> {
        let decision = self.registry.decide(change).map_err(|error| error.code())?;
        if change.removes_ids() {
            self.stored_id = self.stored_id.max(self.registry.highest_id());
        }
        Ok(self.commit(decision))
    }

    fn delete(
        &mut self,
        subject: &str,
        version: Option<i32>,
        is_permanent: bool,
    ) -> Result<Vec<i32>, u32> {
        let (subject, version) = (subject.to_owned(), version.map(Version::Number));
        match self.change(&Change::Delete { subject, version, is_permanent })? {
            Response::Deleted(versions) => Ok(versions),
            other => panic!("{other:?}"),
        }
    }

    fn set_level(&mut self, scope: Option<&str>, level: Level) {
        let config = Config { compatibility_level: Some(level), ..Config::default() };
        self.change(&Change::SetConfig { scope: scope.map(str::to_owned), config }).unwrap();
    }

    fn set_mode(&mut self, scope: Option<&str>, mode: Mode, is_forced: bool) -> Result<(), u32> {
        self.change(&Change::SetMode { scope: scope.map(str::to_owned), mode, is_forced }).map(drop)
    }

    /// The subject in which an id is found.
    fn find(&self, id: u32, subject: &str) -> Option<String> {
        let query = Query::Find { key: SchemaKey::Id(id), subject: subject.to_owned() };
        let Ok(Response::Found(stored)) = self.registry.respond(&query) else { return None };
        Some(stored.version.subject)
    }

    /// Subject, version, id, and whether it is deleted.
    fn all(&self) -> Vec<(String, i32, u32, bool)> {
        let query =
            Query::List { prefix: ":*:".into(), deleted: Deleted::Include, is_latest_only: false };
        let Ok(Response::Listed(listed)) = self.registry.respond(&query) else { panic!("no list") };
        listed.into_iter().map(|it| (it.subject, it.version, it.id, it.is_deleted)).collect()
    }
}

fn avro(text: &str) -> Definition {
    Definition::new(SchemaType::Avro, text)
}

/// A record with these fields of type int. One whose name ends with `?` has a default.
fn record(fields: &[&str]) -> Definition {
    let field = |name: &&str| match name.strip_suffix('?') {
        Some(name) => json!({"name": name, "type": "int", "default": 0}),
        None => json!({"name": name, "type": "int"}),
    };
    let fields: Vec<_> = fields.iter().map(field).collect();
    avro(&json!({"type": "record", "name": "R", "fields": fields}).to_string())
}

fn referring(subject: &str, version: i32) -> Definition {
    let references = vec![Reference { name: "R".into(), subject: subject.into(), version }];
    Definition { references, ..avro(r#"{"type":"array","items":"R"}"#) }
}

fn imported(definition: Definition, version: i32, id: u32) -> NewSchema {
    NewSchema { id: Some(id), version: Some(version), ..definition.into() }
}

#[test]
fn records_have_the_keys_and_values_of_confluents_registry() {
    let mut scene = Scene::default();
    scene.register(":.eu:a", avro(r#"{"type": "int"}"#)).unwrap();
    scene.set_level(None, Level::Full);
    scene.set_mode(Some("b"), Mode::ReadOnly, false).unwrap();
    scene.delete(":.eu:a", None, false).unwrap();
    let expected = [
        (
            r#"{"keytype":"CONTEXT","tenant":"default","context":".eu","magic":0}"#,
            json!({"tenant": "default", "context": ".eu"}),
        ),
        (
            r#"{"keytype":"SCHEMA","subject":":.eu:a","version":1,"magic":1}"#,
            json!({
                "subject": ":.eu:a", "version": 1, "id": 1, "schema": "\"int\"", "deleted": false,
                "ts": NOW.0,
            }),
        ),
        (r#"{"keytype":"CONFIG","magic":0}"#, json!({"compatibilityLevel": "FULL"})),
        (
            r#"{"keytype":"MODE","subject":"b","magic":0}"#,
            json!({"subject": "b", "mode": "READONLY"}),
        ),
        (
            r#"{"keytype":"DELETE_SUBJECT","subject":":.eu:a","magic":0}"#,
            json!({"subject": ":.eu:a", "version": 1}),
        ),
    ];
    let written = scene.log.iter().map(|(key, value)| {
        (str::from_utf8(key).unwrap(), serde_json::from_slice(value.as_ref().unwrap()).unwrap())
    });
    assert_eq!(written.collect::<Vec<(_, serde_json::Value)>>(), expected);
}

#[test]
fn level_selects_the_direction_and_the_versions() {
    // Each is registered after {a} and {a, b?, c?}, or after {a, d} and {a}.
    let (added, removed): (&[&[&str]], &[&[&str]]) =
        (&[&["a"], &["a", "b?", "c?"]], &[&["a", "d"], &["a"]]);
    for (earlier, new, accepting) in [
        (added, &["a", "b"][..], "NONE BACKWARD FORWARD FORWARD_TRANSITIVE FULL"),
        (added, &["a", "e"], "NONE FORWARD FORWARD_TRANSITIVE"),
        (added, &["b?"], "NONE BACKWARD BACKWARD_TRANSITIVE"),
        (removed, &["a", "e?"], "NONE BACKWARD BACKWARD_TRANSITIVE FORWARD FULL"),
    ] {
        let accepts = |level: &Level| {
            let mut scene = Scene::default();
            scene.set_level(None, Level::None);
            for fields in earlier {
                scene.register("s", record(fields)).unwrap();
            }
            scene.set_level(Some("s"), *level);
            let result = scene.register("s", record(new));
            assert!(matches!(result, Ok((3, 3)) | Err(40901)), "{result:?}");
            result.is_ok()
        };
        let levels: Vec<_> = Level::ALL.into_iter().filter(accepts).map(Level::name).collect();
        assert_eq!(levels.join(" "), accepting, "{new:?}");
    }
}

#[test]
fn changed_unit_is_reported_or_rejected() {
    let time = |unit| avro(&json!({"type": "long", "logicalType": unit}).to_string());
    let mut scene = Scene { is_strict: true, ..Scene::default() };
    scene.register("s", time("timestamp-millis")).unwrap();
    assert_eq!(scene.register("s", time("timestamp-micros")), Err(40901));
    scene.is_strict = false;
    assert_eq!(scene.register("s", time("timestamp-micros")), Ok((2, 2)));
    scene.restart();
    let warnings = scene.registry.summary(NOW).warnings;
    assert!(matches!(&warnings[..], [(_, 2, text)] if text.contains("version 1")), "{warnings:?}");
}

#[test]
fn referenced_version_cannot_be_deleted() {
    let mut scene = Scene::default();
    assert_eq!(scene.register(":.eu:list", referring("item", 1)), Err(42201));
    scene.register(":.eu:item", record(&["a"])).unwrap();
    assert_eq!(scene.register(":.eu:list", referring("item", -1)), Ok((1, 2)));
    assert_eq!(scene.register(":.eu:list", referring("item", 1)), Ok((1, 2)));
    assert_eq!(scene.delete(":.eu:item", None, false), Err(42206));
    assert_eq!(scene.delete(":.eu:item", None, true), Err(42206));
    scene.delete(":.eu:list", None, false).unwrap();
    scene.delete(":.eu:item", Some(1), false).unwrap();
    assert_eq!(scene.register(":.eu:other", referring("item", 1)), Err(42201));
    assert_eq!(scene.delete(":.eu:item", Some(1), true), Err(42206));
    assert_eq!(scene.register(":.eu:item", record(&["a"])), Ok((2, 1)));
    assert_eq!(scene.all().len(), 3, "the deleted list still needs version 1");
}

#[test]
fn latest_never_means_a_soft_deleted_version() {
    let mut scene = Scene::default();
    scene.register("s", record(&["a"])).unwrap();
    scene.register("s", record(&[])).unwrap();
    let latest = |is_permanent| Change::Delete {
        subject: "s".into(),
        version: Some(Version::Latest),
        is_permanent,
    };
    for version in [2, 1] {
        assert_eq!(scene.change(&latest(true)), Err(40407));
        assert_eq!(scene.change(&latest(false)), Ok(Response::Deleted(vec![version])));
    }
    assert_eq!(scene.change(&latest(true)), Err(40402));
    assert_eq!(scene.all().len(), 2);
}

#[test]
fn invalid_imported_schema_gets_another_version_without_validation() {
    let hyphenated =
        |fields: &[&str]| avro(&record(fields).schema.replace("\"R\"", "\"db-1.shop.R\""));
    let mut scene = Scene::default();
    scene.set_mode(Some("s"), Mode::Import, false).unwrap();
    scene.register("s", imported(hyphenated(&["a"]), 1, 1)).unwrap();
    scene.set_mode(Some("s"), Mode::ReadWrite, false).unwrap();
    let error = scene.try_register("s", &hyphenated(&["a", "b?"]).into()).unwrap_err();
    assert!(error.to_string().contains("set validateNewSchemas to false"), "{error}");
    let config = serde_json::from_value(json!({ "validateNewSchemas": false })).unwrap();
    scene.change(&Change::SetConfig { scope: Some("s".into()), config }).unwrap();
    assert_eq!(scene.register("s", hyphenated(&["a", "b?"])), Ok((2, 2)));
}

#[test]
fn limit_on_imports_counts_whole_definitions() {
    let with = |subject: &str, names: Vec<String>| {
        let reference = |name| Reference { name, subject: subject.into(), version: 1 };
        Definition { references: names.into_iter().map(reference).collect(), ..avro("\"int\"") }
    };
    let mut scene = Scene::default();
    scene.register("a", avro("\"int\"")).unwrap();
    scene.register("b", with("a", vec!["n".repeat(10_000)])).unwrap();
    let names = |count: usize| (0..count).map(|it| it.to_string()).collect();
    assert_eq!(scene.register("c", with("b", names(900))), Err(42209));
    assert_eq!(scene.register("c", with("b", names(9))), Ok((1, 3)));
}

#[test]
fn metadata_counts_with_its_size_in_memory() {
    assert_eq!(tree_bytes(br#"{"a\"[{,":["\\",1]}"#), tree_bytes(b"{[,]}"));
    let with = |count| {
        let metadata = Some(json!({ "a": vec![json!({ "": 0 }); count] }));
        Definition { metadata, ..avro("\"int\"") }
    };
    assert!(with(2000).check_limits().is_err());
    let mut scene = Scene::default();
    scene.register("s", with(100)).unwrap();
    assert!(scene.registry.bytes > 64_000);
}

#[test]
fn import_keeps_ids_and_is_idempotent() {
    let mut scene = Scene::default();
    scene.register("old", record(&["a"])).unwrap();
    assert_eq!(scene.register("s", imported(record(&["b"]), 3, 70)), Err(42205));
    assert_eq!(scene.set_mode(None, Mode::Import, false), Err(42205));
    scene.set_mode(Some("s"), Mode::Import, false).unwrap();
    for (new, expected) in [
        (imported(record(&["b"]), 3, 70), Ok((3, 70))),
        (imported(record(&["b"]), 3, 70), Ok((3, 70))),
        (imported(record(&["c"]), 1, 60), Ok((1, 60))),
        (imported(record(&["a"]), 2, 1), Ok((2, 1))),
        (imported(record(&["d"]), 4, 70), Err(42205)),
        (imported(record(&["d"]), 3, 71), Err(42205)),
        (imported(record(&["d"]), 4, u32::MAX), Err(42205)),
        (imported(record(&["d"]), 0, 71), Err(42202)),
        (record(&["d"]).into(), Err(42205)),
    ] {
        assert_eq!(scene.register("s", new.clone()), expected, "{new:?}");
    }
    scene.set_mode(Some("s"), Mode::ReadWrite, false).unwrap();
    assert_eq!(scene.register("s", record(&["b"])), Ok((3, 70)), "its text is not canonical");
    assert_eq!(scene.register("new", record(&["e"])), Ok((1, 71)));
}

#[test]
fn read_only_mode_finds_schemas_and_rejects_changes() {
    let mut scene = Scene::default();
    scene.register("s", record(&["a"])).unwrap();
    scene.set_mode(Some("open"), Mode::ReadWrite, false).unwrap();
    scene.set_mode(None, Mode::ReadOnly, false).unwrap();
    assert_eq!(scene.register("s", record(&["a"])), Ok((1, 1)));
    assert_eq!(scene.register("s", record(&[])), Err(42205));
    assert_eq!(scene.delete("s", None, false), Err(42205));
    assert_eq!(scene.register("open", record(&["a"])), Ok((1, 1)));
    scene.set_mode(None, Mode::ReadOnlyOverride, false).unwrap();
    assert_eq!(scene.register("open", record(&[])), Err(42205));
}

#[test]
fn unsetting_a_level_keeps_the_other_settings() {
    let mut scene = Scene::default();
    let scope = || Some("a".to_owned());
    let own = |scene: &Scene| {
        scene.registry.respond(&Query::Config { scope: scope(), is_inherited: false })
    };
    scene.set_level(Some("a"), Level::None);
    scene.change(&Change::UnsetLevel(scope())).unwrap();
    assert!(matches!(own(&scene), Err(RegistryError::NoConfig(_))));

    let rest = Config { normalize: Some(true), ..Config::default() };
    scene.change(&Change::SetConfig { scope: scope(), config: rest.clone() }).unwrap();
    scene.set_level(Some("a"), Level::None);
    scene.change(&Change::UnsetLevel(scope())).unwrap();
    assert_eq!(own(&scene).ok(), Some(Response::Config(rest)));
}

#[test]
fn id_is_found_in_the_context_of_its_subject() {
    let mut scene = Scene::default();
    scene.set_mode(Some(names::GLOBAL), Mode::Import, false).unwrap();
    scene.register("a", imported(record(&["a"]), 1, 1)).unwrap();
    scene.register(":.eu:b", imported(record(&["b"]), 1, 1)).unwrap();
    for (hint, expected) in [
        ("", Some("a")),
        ("x", Some("a")),
        ("b", Some(":.eu:b")),
        (":.eu:", Some(":.eu:b")),
        (":.us:a", None),
    ] {
        assert_eq!(scene.find(1, hint).as_deref(), expected, "{hint}");
    }
    assert_eq!(scene.change(&Change::DeleteContext(".eu".into())), Err(42211));
}

#[test]
fn subjects_have_one_spelling() {
    for (name, expected) in [
        (":.:a", Some("a")),
        (":.eu:a:b", Some(":.eu:a:b")),
        (":.::.eu:a", Some(":.::.eu:a")),
        (":a/b c", Some(":a/b c")),
        (":.eu:", None),
        (":.__GLOBAL:a", None),
        (":*:a", None),
        ("a\n", None),
        ("", None),
    ] {
        assert_eq!(names::subject(name).ok().as_deref(), expected, "{name}");
    }
}

#[test]
fn deleted_version_stays_deleted_in_every_form_of_its_key() {
    let old =
        |subject| format!(r#"{{"subject":"{subject}","version":1,"magic":0,"keytype":"SCHEMA"}}"#);
    let value = r#"{"version":1,"id":4,"schema":"\"int\"","deleted":false}"#;
    let mut scene = Scene::default();
    scene.append(&old("a"), Some(value));
    scene.append(&old("b"), Some(value));
    scene.append(r#"{"keytype":"SCHEMA","subject":"b","version":1,"magic":1}"#, None);
    scene.delete("a", Some(1), false).unwrap();
    scene.delete("a", Some(1), true).unwrap();
    scene.restart();
    assert_eq!((scene.all(), scene.log.len(), scene.registry.bytes), (vec![], 0, 0));
    assert_eq!(scene.register("a", avro(r#""long""#)), Ok((1, 5)));
}

#[test]
fn invalid_records_are_skipped_and_counted() {
    let key =
        |subject| format!(r#"{{"keytype":"SCHEMA","subject":"{subject}","version":1,"magic":1}}"#);
    let mut scene = Scene::default();
    scene.append(r#"{"keytype":"NOOP","magic":0}"#, None);
    scene.append(&key("a"), Some(r#"{"id":1,"schema":"\"int\""}"#));
    scene.append(&key("b"), Some(r#"{"id":1,"schema":"\"long\""}"#));
    scene.append(&key("c"), Some(r#"{"id":9,"schemaType":"XML","schema":"<a/>"}"#));
    scene.append(&key("d"), Some("{}"));
    scene.append("not JSON", Some("{}"));
    scene.append(r#"{"keytype":"NEWER","magic":0}"#, Some("{}"));
    assert_eq!(scene.all(), [("a".to_owned(), 1, 1, false)]);
    assert_eq!(scene.registry.summary(NOW).skipped.map(|(count, _)| count), Some(5));
    assert_eq!(scene.register("e", avro(r#""long""#)), Ok((1, 10)));
}

#[test]
fn cycle_of_references_from_another_registry_ends() {
    let mut scene = Scene::default();
    for (id, own, other) in [(1, "a", "b"), (2, "b", "a")] {
        let key = json!({"keytype": "SCHEMA", "subject": own, "version": 1});
        let references = json!([{"name": other, "subject": other, "version": 1}]);
        let value = json!({"id": id, "schema": "\"int\"", "references": references});
        scene.append(&key.to_string(), Some(&value.to_string()));
    }
    let references = [Reference { name: "a".into(), subject: "a".into(), version: 1 }];
    let imports = scene.registry.imports("c", &references).unwrap();
    assert_eq!(imports.iter().map(|it| &*it.name).collect::<Vec<_>>(), ["b", "a"]);
}
