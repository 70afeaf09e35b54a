//! The table of keys, and how settings become a configuration.

use vltava_protocol::ids::NodeId;

use super::*;

fn config(sets: &[&str]) -> Result<BrokerConfig, String> {
    let sets: Vec<String> = sets.iter().map(|&set| set.to_owned()).collect();
    let settings = Settings::collect(None, [], &sets).map_err(|error| error.to_string())?;
    BrokerConfig::new(flags(), settings.settings).map_err(|error| error.to_string())
}

pub(in crate::config) fn flags() -> Flags {
    Flags {
        node_id: NodeId(7),
        data_dir: "data".into(),
        listen: "127.0.0.1:0".parse().unwrap(),
        advertise: Some(("broker.example".into(), 19092)),
        advertise_external: None,
        admin: None,
        http: None,
        registry: None,
        postgres: None,
        cluster: ClusterFlags::default(),
    }
}

#[test]
fn the_table_is_sorted_and_documented() {
    for pair in BROKER_KEYS.windows(2) {
        assert!(pair[0].name < pair[1].name, "{} before {}", pair[0].name, pair[1].name);
    }
    for key in BROKER_KEYS {
        assert!(key.doc.len() > 20 && key.doc.ends_with('.'), "{}: {:?}", key.name, key.doc);
        if let Some(default) = key.default {
            assert_eq!(key.normalize(default).as_deref(), Ok(default), "{}", key.name);
        }
        for synonym in key.synonyms {
            assert!(broker_key(synonym.name).is_some(), "{}", synonym.name);
        }
    }
}

#[test]
fn defaults_and_settings_become_fields() {
    let config = config(&["num.partitions=4", "broker.rack=left bank"]).unwrap();
    assert_eq!(config.num_partitions, 4);
    assert_eq!(config.broker_rack.as_deref(), Some("left bank"));
    assert_eq!(config.fetch_max_bytes, 57_671_680);
    assert_eq!(config.streams_threads, None);
}

#[test]
fn flags_appear_under_kafka_key_names() {
    let config = config(&[]).unwrap();
    for (name, value) in [
        ("node.id", "7"),
        ("broker.id", "7"),
        ("listeners", "PLAINTEXT://127.0.0.1:0"),
        ("advertised.listeners", "PLAINTEXT://broker.example:19092"),
    ] {
        assert_eq!(config.settings.get(name), Some(value));
    }
}

#[test]
fn contradictions_are_rejected() {
    let error = config(&["group.min.session.timeout.ms=2000000"]).unwrap_err();
    assert!(error.contains("group.max.session.timeout.ms (1800000)"), "{error}");
    let error = config(&["node.id=3"]).unwrap_err();
    assert!(error.contains("node.id") && error.contains("--node-id"), "{error}");
}
