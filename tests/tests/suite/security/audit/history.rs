//! Random changes by users with different permissions. A model predicts the event of each.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::{CreatePartitionsRequest, DeleteTopicsRequest};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_metadata::audit::{Event, Outcome};
use vltava_protocol::ErrorCode;
use vltava_tests::harness::{Broker, RawClient, Tested, requests};

use super::super::commands::run_as_admin;
use super::super::permissions::TOPIC;
use super::super::{PASSWORD, new_user, set_config};
use super::{await_events, options};

const SEED: u64 = 53;
const ROUNDS: usize = 3;
const STEPS: usize = 50;
const TOPICS: [&str; 4] = ["shop.orders", "shop.ledger", "mail.in", "mail.out"];
const ACTIONS: [&str; 4] =
    ["topic.create", "topic.delete", "topic.configure", "topic.add-partitions"];

/// The user, the address, the action, the resource, the result, and the first rule.
type Expected = (String, IpAddr, String, String, String, String);

struct Model {
    users: [String; 2],
    /// The topics that exist, with their numbers of partitions.
    topics: BTreeMap<&'static str, i32>,
}

impl Model {
    /// The rule that allows an action, or else that which denies it.
    fn rule(&self, user: usize, action: &str, topic: &str) -> Result<String, String> {
        let name = &self.users[user];
        match (user, action) {
            (0, "topic.delete") if topic == "shop.ledger" => {
                Err(format!("Deny User:{name} Delete on Topic shop.ledger"))
            }
            (0, _) if topic.starts_with("shop.") => {
                Ok(format!("Allow User:{name} All on Topic shop.*"))
            }
            (1, "topic.create") => Ok(format!("Allow User:{name} Create on Cluster kafka-cluster")),
            (1, "topic.delete") => Ok(format!("Allow User:{name} Delete on Topic *")),
            _ => Err("no matching ACL".to_owned()),
        }
    }

    /// Makes an attempt, and returns its event.
    fn attempt(&mut self, broker: &Broker, random: &mut ChaCha8Rng) -> Tested<Expected> {
        let user = random.random_range(0..2);
        let action = *ACTIONS.choose(random).ok_or("action")?;
        let topic = *TOPICS.choose(random).ok_or("topic")?;
        let address = IpAddr::from([127, 0, 0, random.random_range(1..4)]);
        let client = &mut RawClient::connect_from(address, broker.listener("SASL_PLAINTEXT")?)?;
        client.log_in(&self.users[user], PASSWORD)?;
        let partitions = self.topics.get(topic).copied();
        let more = partitions.unwrap_or(1) + 1;
        let (code, after) = match action {
            "topic.create" => (create_topic(client, topic)?, Some(1)),
            "topic.delete" => (delete_topic(client, topic)?, None),
            "topic.add-partitions" => (add_partitions(client, topic, more)?, Some(more)),
            _ => (set_config(client, (TOPIC, topic), "retention.ms", "3600000")?, partitions),
        };
        let (result, rule) = match self.rule(user, action, topic) {
            Err(rule) => (Outcome::Denied, rule),
            Ok(rule) if partitions.is_none() == (action == "topic.create") => (Outcome::Ok, rule),
            Ok(rule) => (Outcome::Failed, rule),
        };
        let is_denied = code == ErrorCode::TopicAuthorizationFailed.code();
        assert_eq!(
            (code == 0, is_denied),
            (result == Outcome::Ok, result == Outcome::Denied),
            "{code}"
        );
        if result == Outcome::Ok {
            self.topics.remove(topic);
            self.topics.extend(after.map(|partitions| (topic, partitions)));
        }
        let user = format!("User:{}", self.users[user]);
        let resource = format!("topic:{topic}");
        Ok((user, address, action.to_owned(), resource, format!("{result:?}"), rule))
    }
}

/// Each round ends with a kill right after a change, whose event is then only in the metadata.
pub(super) fn audit_log_equals_a_model_also_after_crashes() -> Tested {
    let mut broker = Broker::start(options().set("audit.interval.ms", "200"))?;
    let users = [new_user(&broker)?, new_user(&broker)?];
    for (rule, user, permission) in [
        ("allow", 0, "all --topic shop.*"),
        ("deny", 0, "delete --topic shop.ledger"),
        ("allow", 1, "create --cluster"),
        ("allow", 1, "delete --topic *"),
    ] {
        run_as_admin(&broker, &format!("acl {rule} User:{} {permission}", users[user]))?;
    }
    let mut model = Model { users, topics: BTreeMap::new() };
    let mut random = ChaCha8Rng::seed_from_u64(SEED);
    let mut expected = Vec::new();
    for round in 0..ROUNDS {
        for _ in 0..STEPS {
            expected.push(model.attempt(&broker, &mut random)?);
        }
        check(&broker, &expected)?;
        let last = format!("last-{round}");
        assert_eq!(create_topic(&mut RawClient::connect(broker.bootstrap())?, &last)?, 0);
        broker.restart()?;
        let user = "User:ANONYMOUS".to_owned();
        let resource = format!("topic:{last}");
        let [action, result, rule] = ["topic.create", "Ok", "super user"].map(str::to_owned);
        expected.push((user, [127, 0, 0, 1].into(), action, resource, result, rule));
    }
    check(&broker, &expected)?;
    let acls = await_events(&broker, "--action acl.create --user admin", |_| true)?;
    assert_eq!(
        acls[1].details["acls"][0],
        model.rule(0, "topic.delete", "shop.ledger").err().ok_or("a deny rule")?
    );
    Ok(())
}

/// Each attempt is there once, and the changes are in their order.
fn check(broker: &Broker, expected: &[Expected]) -> Tested {
    let total = |events: &[Event]| events.iter().map(|it| it.count as usize).sum::<usize>();
    let events = await_events(broker, "--action topic.*", |it| total(it) >= expected.len())?;
    assert_eq!(events.iter().map(|it| &it.id).collect::<BTreeSet<_>>().len(), events.len());
    let mut found = Vec::new();
    for Event { user, address, action, resource, result, rules, count, .. } in events {
        let (user, address) = user.zip(address).ok_or("a user and an address")?;
        let one = (user, address, action, resource, format!("{result:?}"), rules[0].clone());
        found.extend(std::iter::repeat_n(one, count as usize));
    }
    let in_order = |mut attempts: Vec<Expected>| {
        attempts.sort_by_key(|it| (it.4 != "Ok").then(|| it.clone()));
        attempts
    };
    assert_eq!(in_order(found), in_order(expected.to_vec()));
    Ok(())
}

pub(super) fn create_topic(client: &mut RawClient, name: &str) -> Tested<i16> {
    Ok(client.call(7, &requests::create_topic_request(name, 1, &[]))?.topics[0].error_code)
}

pub(super) fn delete_topic(client: &mut RawClient, name: &str) -> Tested<i16> {
    let request = DeleteTopicsRequest::default().with_topic_names(vec![requests::topic_name(name)]);
    Ok(client.call(5, &request.with_timeout_ms(requests::TIMEOUT_MS))?.responses[0].error_code)
}

pub(super) fn add_partitions(client: &mut RawClient, name: &str, count: i32) -> Tested<i16> {
    let topic = CreatePartitionsTopic::default().with_name(requests::topic_name(name));
    let topics = vec![topic.with_count(count).with_assignments(None)];
    let request = CreatePartitionsRequest::default().with_topics(topics);
    Ok(client.call(3, &request.with_timeout_ms(requests::TIMEOUT_MS))?.results[0].error_code)
}
