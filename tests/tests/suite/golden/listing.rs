//! What clients see of the data of an archive, as text. It has no times, ids or nodes, so all archives of a
//! release have the same. It is read with Kafka's protocol, which later releases cannot change.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{
    DescribeAclsRequest, DescribeClientQuotasRequest, DescribeConfigsRequest,
    DescribeTransactionsRequest, DescribeUserScramCredentialsRequest, GroupId, OffsetFetchRequest,
    TransactionalId,
};
use vltava_tests::harness::batch::{self, CONTROL, FetchedBatch, HEADER_BYTES};
use vltava_tests::harness::{RawClient, Tested, requests};

use super::coordinators::GROUPS;
use super::pipelines::PIPELINES;
use super::site::Site;
use super::version_6::{self, INDEXED, OFFLOADED, STREAM};
use super::{check, retry, version_7};

const LOGS: [&str; 8] =
    ["cached", "codecs", "compacted", "jobs", "ledger", "moved", "posted", "trimmed"];
/// The topics whose settings are listed.
const CONFIGURED: [&str; 6] = ["cached", "compacted", "deleted", "settings", "sums", "unsent"];
/// The outputs whose interim rows depend on timing.
const TABLES: [&str; 2] = ["cities", "located"];
/// `ConfigSource.DYNAMIC_TOPIC_CONFIG`.
const SET_ON_TOPIC: i8 = 1;
/// `ANY` in the filters of ACLs.
const ANY: i8 = 1;

/// Waits until the listing is `expected`.
pub(super) fn expect(site: &Site, expected: &str) -> Tested {
    retry("the expected listing", || {
        let found = list(site)?;
        let only_in = |one: &str, other: &str| {
            let lines = one.lines().filter(|line| !other.lines().any(|it| it == *line));
            lines.collect::<Vec<_>>().join("\n")
        };
        let (missing, extra) = (only_in(expected, &found), only_in(&found, expected));
        (found == expected)
            .then_some(())
            .ok_or(format!("\nmissing:\n{missing}\nextra:\n{extra}").into())
    })
}

/// The listing, once it has not changed for some seconds. Only for recording: nothing signals that the
/// pipelines have no more results, so a person must read it.
pub(super) fn settled(site: &Site) -> Tested<String> {
    retry("a stable listing", || {
        let before = list(site)?;
        std::thread::sleep(Duration::from_secs(5));
        (list(site)? == before).then_some(before).ok_or("it changes".into())
    })
}

fn list(site: &Site) -> Tested<String> {
    let mut client = RawClient::connect(&site.bootstrap)?;
    let mut lines = access(&mut client)?;
    lines.extend(settings(&mut client, &CONFIGURED)?);
    lines.push(format!(
        "schema: {}",
        site.http("GET /subjects/words-value/versions/1/schema", &[], "")?
    ));
    lines.extend(coordinators(site)?);
    for topic in LOGS {
        let records = records(site, topic)?;
        lines.extend(
            records.iter().map(|(offset, key, value)| format!("{topic} {offset}: {key} {value}")),
        );
    }
    for topic in PIPELINES.iter().map(|(name, ..)| *name).chain(["excess"]) {
        lines.extend(results(site, topic, TABLES.contains(&topic))?);
    }
    let mut pipelines = PIPELINES.map(|(name, ..)| name).to_vec();
    if has_topic(site, INDEXED)? {
        lines.extend(settings(&mut client, &[INDEXED, OFFLOADED])?);
        lines.extend(version_6::list_group(site)?);
        lines.extend(results(site, OFFLOADED, false)?);
        for (name, _) in version_6::TABLES.into_iter().chain([STREAM]) {
            lines.extend(results(site, name, name != STREAM.0)?);
            pipelines.push(name);
        }
    }
    if has_topic(site, version_7::ITEMS)? {
        lines.extend(settings(&mut client, &version_7::CONFIGURED)?);
        for name in version_7::TABLES {
            lines.extend(results(site, name, true)?);
        }
        lines.extend(results(site, version_7::STREAM, false)?);
        pipelines.push(version_7::STREAM);
    }
    for name in pipelines {
        let failed = records(site, &format!("{name}.errors"))?;
        lines.extend(failed.iter().map(|(_, key, value)| format!("{name}.errors: {key} {value}")));
    }
    Ok(lines.join("\n") + "\n")
}

/// Whether the cluster has a topic, and so the state of a cluster version. If it has lost that topic, its
/// listing lacks those lines.
pub(super) fn has_topic(site: &Site, name: &str) -> Tested<bool> {
    let request = requests::metadata_request(&[name]);
    Ok(!RawClient::connect(&site.bootstrap)?.call(12, &request)?.topics[0].partitions.is_empty())
}

/// The records of a topic without their offsets, or only the current rows of a table.
fn results(site: &Site, topic: &str, is_table: bool) -> Tested<Vec<String>> {
    let records = records(site, topic)?.into_iter().map(|(_, key, value)| (key, value));
    let mut records: Vec<_> = records.collect();
    if is_table {
        records = records.into_iter().collect::<BTreeMap<_, _>>().into_iter().collect();
        // The keys of markers and of aborted transactions are in parentheses.
        records.retain(|(key, value)| value != "null" && !key.starts_with('('));
    }
    // Results are in order only for each key.
    records.sort_by(|a, b| a.0.cmp(&b.0));
    let numbered = records.iter().enumerate();
    Ok(numbered.map(|(number, (key, value))| format!("{topic} #{number}: {key} {value}")).collect())
}

/// Users, ACLs and quotas.
fn access(client: &mut RawClient) -> Tested<Vec<String>> {
    let users = client.call(0, &DescribeUserScramCredentialsRequest::default().with_users(None))?;
    let mut lines: Vec<_> = users.results.iter().map(|it| format!("user {}", it.user)).collect();
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    for resource in client.call(3, &request)?.resources {
        let kind = resource.resource_type;
        let pattern = resource.pattern_type;
        let name = resource.resource_name;
        lines.extend(resource.acls.iter().map(|acl| {
            let rule = (&*acl.principal, &*acl.host, acl.operation, acl.permission_type);
            format!("acl {kind} {pattern} {name}: {rule:?}")
        }));
    }
    for quota in
        client.call(1, &DescribeClientQuotasRequest::default())?.entries.unwrap_or_default()
    {
        let name = quota.entity[0].entity_name.as_deref().unwrap_or_default();
        lines
            .extend(quota.values.iter().map(|it| format!("quota {name}: {}={}", it.key, it.value)));
    }
    lines.sort_unstable();
    Ok(lines)
}

fn settings(client: &mut RawClient, names: &[&'static str]) -> Tested<Vec<String>> {
    let resource = |name: &'static str| {
        let resource = DescribeConfigsResource::default().with_resource_type(2);
        resource.with_resource_name(name.into()).with_configuration_keys(None)
    };
    let resources = names.iter().copied().map(resource).collect();
    let request = DescribeConfigsRequest::default().with_resources(resources);
    let mut lines = Vec::new();
    for result in client.call(4, &request)?.results {
        let set = result.configs.iter().filter(|it| it.config_source == SET_ON_TOPIC);
        let set: BTreeMap<_, _> =
            set.map(|it| (&*it.name, it.value.as_deref().unwrap_or_default())).collect();
        let metadata = client.call(12, &requests::metadata_request(&[&result.resource_name]))?;
        let partitions = metadata.topics[0].partitions.len();
        lines.push(format!("topic {}: {partitions} partitions, {set:?}", result.resource_name));
    }
    Ok(lines)
}

/// Committed offsets, and the states of transactions.
fn coordinators(site: &Site) -> Tested<Vec<String>> {
    let mut lines = Vec::new();
    for group in GROUPS {
        let request = OffsetFetchRequest::default().with_group_id(GroupId(group.into()));
        let response =
            requests::coordinator(&site.bootstrap, group)?.call(7, &request.with_topics(None))?;
        check(response.error_code)?;
        for topic in response.topics {
            let partition = &topic.partitions[0];
            let offset = partition.committed_offset;
            let text = partition.metadata.as_deref();
            lines.push(format!(
                "group {group}: {} {offset} {:?}",
                &**topic.name,
                text.unwrap_or_default()
            ));
        }
    }
    for id in ["committed", "aborted", "open"] {
        let ids = vec![TransactionalId(id.into())];
        let request = DescribeTransactionsRequest::default().with_transactional_ids(ids);
        let response = requests::transaction_coordinator(&site.bootstrap, id)?.call(0, &request)?;
        check(response.transaction_states[0].error_code)?;
        lines.push(format!(
            "transaction {id}: {}",
            response.transaction_states[0].transaction_state
        ));
    }
    Ok(lines)
}

/// The offset, key and value of each committed record in the first partition, including markers and the
/// starts of aborted transactions.
pub(super) fn records(site: &Site, topic: &str) -> Tested<Vec<(i64, String, String)>> {
    let mut leader = requests::leader(&site.bootstrap, topic, 0)?;
    let start = requests::list_offsets(&mut leader, requests::LIST_OFFSETS_VERSION, topic, -2)?;
    check(start.error_code)?;
    let mut offset = start.offset;
    let mut found = Vec::new();
    loop {
        let request = requests::fetch_request(topic, offset).with_isolation_level(1);
        let fetched = requests::fetch_with(&mut leader, &request)?;
        check(fetched.error_code)?;
        for aborted in fetched.aborted_transactions.iter().flatten() {
            found.push((aborted.first_offset, "(aborted)".to_owned(), "from here".to_owned()));
        }
        for batch in batch::split(&fetched.records.unwrap_or_default())? {
            found.extend(contents(&batch)?);
            offset = batch.end_offset();
        }
        if offset >= fetched.last_stable_offset {
            found.sort();
            found.dedup();
            return Ok(found);
        }
    }
}

fn contents(batch: &FetchedBatch) -> Tested<Vec<(i64, String, String)>> {
    let codec = batch.attributes & 7;
    if codec != batch::codec::NONE {
        let checksum = batch::crc32c(&batch.bytes[HEADER_BYTES..]);
        return Ok(vec![(
            batch.base_offset,
            format!("(codec {codec})"),
            format!("{checksum:08x}"),
        )]);
    }
    let text = |bytes: Option<Vec<u8>>| match bytes {
        Some(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        None => "null".to_owned(),
    };
    let records = batch.records()?.into_iter().map(|record| {
        let offset = batch.base_offset + i64::from(record.offset_delta);
        if batch.attributes & CONTROL == 0 {
            (offset, text(record.key), text(record.value))
        } else {
            (offset, "(marker)".to_owned(), format!("{:?}", record.key.unwrap_or_default()))
        }
    });
    Ok(records.collect())
}
