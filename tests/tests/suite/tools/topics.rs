//! The tools for topics, configs, records, offsets, log directories and the cluster.

use serde_json::Value;
use vltava_tests::harness::tools::{NOTHING, Tools, lines};
use vltava_tests::harness::{Broker, RawClient, Tested, requests};

/// kafka-topics: create, describe, alter, list, delete, and errors.
pub(crate) fn kafka_topics_manages_topics(broker: &Broker) -> Tested {
    let mut tools = Tools::open(broker, "topics")?;
    let create = "topics --create --topic {topic} --partitions 3 --replication-factor 1 \
                  --config retention.ms=7200000";
    tools.check(create, &["Created topic {topic}."])?;
    tools.reject(create, "Topic '{topic}' already exists.")?;
    tools.check(&format!("{create} --if-not-exists"), &NOTHING)?;
    check_description(&mut tools, 3)?;
    tools.check("topics --alter --topic {topic} --partitions 5", &NOTHING)?;
    check_description(&mut tools, 5)?;
    tools.reject("topics --alter --topic {topic} --partitions 2", "The topic {topic} currently")?;
    tools.check("topics --describe --topic {topic} --unavailable-partitions", &NOTHING)?;
    tools.check("topics --describe --topic {topic} --under-replicated-partitions", &NOTHING)?;
    tools.check("topics --list --topic {topic}", &["{topic}"])?;
    tools.check("topics --delete --topic {topic}", &NOTHING)?;
    tools.await_lines("topics --list --topic {topic}", &NOTHING)?;
    tools
        .reject("topics --delete --topic {topic}", "Topic '{topic}' does not exist as expected")?;
    Ok(())
}

fn check_description(tools: &mut Tools, partitions: usize) -> Tested {
    let output = tools.run("topics --describe --topic {topic}")?;
    let mut printed = lines(&output.out);
    let head = printed.remove(0);
    let words: Vec<&str> = head.split(' ').collect();
    let id = words.get(3).copied().unwrap_or_default();
    assert_eq!(id.len(), 22, "a topic id: {output:#?}");
    // The cluster's features determine whether min.insync.replicas is listed.
    let expected = format!("Topic: {{topic}} TopicId: {id} PartitionCount: {partitions} Replic");
    assert!(head.starts_with(&expected) && head.contains("retention.ms=7200000"), "{output:#?}");
    assert_eq!(printed.len(), partitions);
    for (index, line) in printed.iter().enumerate() {
        let expected =
            format!("Topic: {{topic}} Partition: {index} Leader: 1 Replicas: 1 Isr: 1 Elr:");
        assert!(line.starts_with(&expected), "{line} is not {expected}");
    }
    Ok(())
}

/// kafka-configs: topics and brokers, set, describe with synonyms, delete, and errors.
pub(crate) fn kafka_configs_manages_topics_and_brokers(broker: &Broker) -> Tested {
    let mut tools = Tools::open(broker, "configs")?;
    tools.check("topics --create --topic {topic} --partitions 1", &["Created topic {topic}."])?;
    let topic = "configs --entity-type topics --entity-name {topic}";
    let completed = ["Completed updating config for topic {topic}."];
    let add = "--alter --add-config retention.ms=3600000,max.message.bytes=2000";
    tools.check(&format!("{topic} {add}"), &completed)?;
    let head = "Dynamic configs for topic {topic} are:";
    let message_bytes = "max.message.bytes=2000 sensitive=false \
                         synonyms={DYNAMIC_TOPIC_CONFIG:max.message.bytes=2000, \
                         DEFAULT_CONFIG:message.max.bytes=1048588}";
    let retention = "retention.ms=3600000 sensitive=false \
                     synonyms={DYNAMIC_TOPIC_CONFIG:retention.ms=3600000}";
    tools.await_lines(&format!("{topic} --describe"), &[head, message_bytes, retention])?;
    tools.check(&format!("{topic} --alter --delete-config retention.ms"), &completed)?;
    tools.await_lines(&format!("{topic} --describe"), &[head, message_bytes])?;
    let output = tools.run(&format!("{topic} --describe --all"))?;
    let all = lines(&output.out);
    let default = "cleanup.policy=delete sensitive=false \
                   synonyms={DEFAULT_CONFIG:log.cleanup.policy=delete}";
    for expected in [message_bytes, default, "retention.ms=604800000 sensitive=false synonyms={}"] {
        assert!(all.iter().any(|line| line == expected), "no {expected}: {output:#?}");
    }
    let unknown = "InvalidConfigurationException: Unknown topic config name: no.such";
    tools.reject(&format!("{topic} --alter --add-config no.such=1"), unknown)?;

    let brokers = "configs --entity-type brokers --entity-default";
    let completed = ["Completed updating default config for brokers in the cluster."];
    tools
        .check(&format!("{brokers} --alter --add-config log.retention.ms=86400000"), &completed)?;
    let expected = "log.retention.ms=86400000 sensitive=false \
                    synonyms={DYNAMIC_DEFAULT_BROKER_CONFIG:log.retention.ms=86400000}";
    let output = tools.run(&format!("{brokers} --describe"))?;
    assert!(lines(&output.out).iter().any(|line| line == expected), "{output:#?}");
    tools.check(&format!("{brokers} --alter --delete-config log.retention.ms"), &completed)?;
    let rejected = "Cannot update these configs dynamically: [process.roles]";
    let one = "configs --entity-type brokers --entity-name 1";
    tools.reject(&format!("{one} --alter --add-config process.roles=broker"), rejected)?;
    Ok(())
}

/// kafka-get-offsets, kafka-delete-records and kafka-log-dirs report the same content of a topic.
pub(crate) fn offset_tools_agree_on_the_content_of_a_topic(broker: &Broker) -> Tested {
    let mut tools = Tools::open(broker, "records")?;
    tools.check("topics --create --topic {topic} --partitions 1", &["Created topic {topic}."])?;
    let input = (0..20).map(|i| format!("value-{i}\n")).collect::<Vec<_>>().concat();
    assert_eq!(tools.run_with("console-producer --topic {topic}", &input)?.code, 0);
    let offsets = "get-offsets --topic {topic}";
    tools.check(offsets, &["{topic}:0:20"])?;
    tools.check(&format!("{offsets} --time earliest"), &["{topic}:0:0"])?;
    tools.check(&format!("{offsets} --time 0"), &["{topic}:0:0"])?;
    let output = tools.run(&format!("{offsets} --time max-timestamp"))?;
    let found = output.out.trim().rsplit(':').next().unwrap_or_default().parse::<i64>()?;
    assert!((0..20).contains(&found), "{output:#?}");

    let before = "{\"partitions\":[{\"topic\":\"{topic}\",\"partition\":0,\"offset\":7}],\
                  \"version\":1}";
    let file = tools.file("delete.json", before)?;
    let done = [
        "Executing records delete operation",
        "Records delete operation completed:",
        "partition: {topic}-0 low_watermark: 7",
    ];
    tools.check(&format!("delete-records --offset-json-file {file}"), &done)?;
    tools.check(&format!("{offsets} --time earliest"), &["{topic}:0:7"])?;
    let all = before.replace('7', "-1");
    let file = tools.file("delete-all.json", &all)?;
    let output = tools.run(&format!("delete-records --offset-json-file {file}"))?;
    assert!(output.out.contains("low_watermark: 20"), "{output:#?}");
    tools.check(&format!("{offsets} --time earliest"), &["{topic}:0:20"])?;

    let output = tools.run("log-dirs --describe --topic-list {topic}")?;
    let json = output.out.lines().find(|line| line.starts_with('{')).ok_or("a line of JSON")?;
    let described: Value = serde_json::from_str(json)?;
    let directory = &described["brokers"][0]["logDirs"][0];
    let partition = &directory["partitions"][0];
    assert_eq!(described["brokers"][0]["broker"], 1, "{output:#?}");
    assert_eq!(directory["error"], Value::Null, "{output:#?}");
    assert_eq!(partition["partition"], "{topic}-0", "{output:#?}");
    assert!(partition["size"].as_u64().is_some(), "{output:#?}");
    assert_eq!(partition["offsetLag"], 0, "{output:#?}");
    assert_eq!(partition["isFuture"], false, "{output:#?}");
    Ok(())
}

/// kafka-cluster, kafka-broker-api-versions, kafka-features, kafka-metadata-quorum: what the broker reports
/// about itself.
pub(crate) fn cluster_tools_describe_the_broker(broker: &Broker) -> Tested {
    let mut tools = Tools::open(broker, "cluster")?;
    let output = tools.run("cluster cluster-id")?;
    let id = output.out.trim().strip_prefix("Cluster ID: ").map(str::to_owned);
    let id = id.ok_or_else(|| format!("no cluster id: {output:#?}"))?;
    assert!(!id.is_empty() && id != "null", "{output:#?}");
    let output = tools.run("cluster list-endpoints")?;
    let (_, port) = broker.bootstrap().rsplit_once(':').ok_or("a port after the host")?;
    let expected = [
        "ID HOST PORT RACK STATE ENDPOINT_TYPE",
        &format!("1 127.0.0.1 {port} null unfenced broker"),
    ];
    assert_eq!(lines(&output.out), expected, "{output:#?}");

    // All APIs that the broker advertises, in versions that this tool supports.
    let mut client = RawClient::connect(broker.bootstrap())?;
    let advertised = requests::advertised(&mut client)?;
    let output = tools.run("broker-api-versions")?;
    assert_eq!(output.code, 0, "{output:#?}");
    for (key, (_, last)) in advertised {
        let named = format!("({key}): ");
        let line = output.out.lines().find(|line| line.contains(&named));
        let line = line.ok_or_else(|| format!("no API {key}: {output:#?}"))?;
        assert!(line.contains("usable: "), "{line} of API {key}, up to {last}");
    }

    let output = tools.run("features describe")?;
    let feature = "Feature: metadata.version SupportedMinVersion: 4.4-IV2 SupportedMaxVersion: \
                   4.4-IV2 FinalizedVersionLevel: 4.4-IV2 Epoch: ";
    assert!(lines(&output.out).iter().any(|line| line.starts_with(feature)), "{output:#?}");

    let output = tools.run("metadata-quorum describe --status")?;
    let status = lines(&output.out);
    for expected in [format!("ClusterId: {id}"), "LeaderId: 1".into(), "MaxFollowerLag: 0".into()] {
        assert!(status.contains(&expected), "no {expected}: {output:#?}");
    }
    let output = tools.run("metadata-quorum describe --replication")?;
    let replication = lines(&output.out);
    assert_eq!(replication.len(), 2, "{output:#?}");
    assert!(replication[1].starts_with("1 ") && replication[1].ends_with(" Leader"), "{output:#?}");
    Ok(())
}
