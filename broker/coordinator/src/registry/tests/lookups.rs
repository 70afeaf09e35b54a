//! Which version a schema is found in, and when a registration adds one.

use super::*;

/// The version that a lookup finds, or the error code.
fn lookup(scene: &Scene, subject: &str, definition: Definition) -> Result<Option<i32>, u32> {
    let basis =
        scene.registry.basis(subject, &definition.into(), Purpose::Lookup(Deleted::Exclude));
    let found = basis.and_then(|it| it.lookup(&Source::parse)).map_err(|error| error.code())?;
    Ok(found.map(|it| it.version))
}

fn with_property(definition: Definition, name: &str, value: &str) -> Definition {
    Definition { metadata: Some(json!({ "properties": { name: value } })), ..definition }
}

#[test]
fn avro_is_found_with_its_references_written_out() {
    let inlined =
        |fields: &[&str]| avro(&format!(r#"{{"type":"array","items":{}}}"#, record(fields).schema));
    let mut scene = Scene::default();
    scene.register("item", record(&["a"])).unwrap();
    scene.register("list", referring("item", 1)).unwrap();
    assert_eq!(lookup(&scene, "list", inlined(&["a"])), Ok(Some(1)));
    assert_eq!(scene.register("list", inlined(&["a"])), Ok((1, 2)));
    assert_eq!(lookup(&scene, "list", inlined(&["b"])), Ok(None));
    scene.register("inlined", inlined(&["a"])).unwrap();
    assert_eq!(lookup(&scene, "inlined", referring("item", 1)), Ok(None));
}

#[test]
fn avro_is_found_with_its_properties_in_another_order() {
    let mut scene = Scene::default();
    scene.register("s", avro(r#"{"type":"int","a":1,"b":2}"#)).unwrap();
    assert_eq!(lookup(&scene, "s", avro(r#"{"type":"int","b":2,"a":1}"#)), Ok(Some(1)));
    assert_eq!(lookup(&scene, "s", avro(r#"{"type":"int","b":1,"a":2}"#)), Ok(None));
    assert_eq!(lookup(&scene, "s", avro("")), Err(40403));
}

#[test]
fn requested_version_becomes_a_property() {
    let numbered = |version| NewSchema { version: Some(version), ..record(&["a"]).into() };
    let asking = |version: &str| with_property(record(&["a"]), "confluent:version", version);
    let mut scene = Scene::default();
    for (new, expected) in [
        (record(&["a"]).into(), Ok((1, 1))),
        (numbered(NewSchema::NEXT_VERSION), Ok((1, 1))),
        (numbered(2), Ok((2, 2))),
        (numbered(2), Err(42201)),
        (numbered(NewSchema::NEXT_VERSION), Ok((2, 2))),
        (record(&["a"]).into(), Ok((1, 1))),
        (asking("1").into(), Ok((1, 1))),
        (asking("2").into(), Ok((2, 2))),
        (asking("0").into(), Ok((3, 3))),
        (record(&["a", "b?"]).into(), Ok((4, 4))),
        (record(&["a", "b?"]).into(), Ok((4, 4))),
    ] {
        assert_eq!(scene.register("s", new.clone()), expected, "{new:?}");
    }
    let latest = scene.registry.select("s", Version::Latest, Deleted::Exclude).unwrap();
    assert_eq!(latest.definition.property("confluent:version"), Some("4"));
}

#[test]
fn next_version_is_added_once_after_a_version_with_metadata() {
    let next = NewSchema { version: Some(NewSchema::NEXT_VERSION), ..record(&["a"]).into() };
    let mut scene = Scene::default();
    scene.register("s", with_property(record(&["a"]), "team", "x")).unwrap();
    assert_eq!(scene.register("s", next.clone()), Ok((2, 2)));
    assert_eq!(scene.register("s", next), Ok((2, 2)));
}

#[test]
fn schema_without_metadata_is_found_with_any() {
    let mut scene = Scene::default();
    scene.register("s", with_property(record(&["a"]), "team", "x")).unwrap();
    assert_eq!(lookup(&scene, "s", record(&["a"])), Ok(Some(1)));
    let metadata = Some(json!({ "properties": { "team": "x" }, "tags": {}, "sensitive": null }));
    assert_eq!(lookup(&scene, "s", Definition { metadata, ..record(&["a"]) }), Ok(Some(1)));
    scene.register("s", with_property(record(&[]), "team", "y")).unwrap();
    assert_eq!(lookup(&scene, "s", record(&["a"])), Ok(Some(1)));
    assert_eq!(scene.register("s", record(&["a"])), Ok((1, 1)));
    assert_eq!(lookup(&scene, "s", with_property(record(&["a"]), "team", "y")), Ok(None));
}

#[test]
fn stored_text_is_found_with_normalization() {
    let mut scene = Scene::default();
    let unsorted = Definition::new(SchemaType::Json, r#"{"type":"string","title":"t"}"#);
    scene.register("unsorted", unsorted.clone()).unwrap();
    let key = r#"{"keytype":"SCHEMA","subject":"invalid","version":1,"magic":1}"#;
    scene.append(key, Some(r#"{"id":2,"schema":"\"unknown\""}"#));
    let config = Config { normalize: Some(true), ..Config::default() };
    scene.change(&Change::SetConfig { scope: None, config }).unwrap();
    assert_eq!(lookup(&scene, "unsorted", unsorted), Ok(Some(1)));
    assert_eq!(lookup(&scene, "invalid", avro(r#""unknown""#)), Ok(Some(1)));
    assert_eq!(lookup(&scene, "invalid", avro(r#""other""#)), Err(42201));
}
