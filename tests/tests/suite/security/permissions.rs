//! The permissions that each API needs, with the codes that Apache Kafka 4.3 returns (`KafkaApis`,
//! `AclAuthorizer`).

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{
    CreateAclsRequest, CreateDelegationTokenRequest, DeleteAclsRequest, DescribeConfigsRequest,
    DescribeDelegationTokenRequest, ExpireDelegationTokenRequest, RenewDelegationTokenRequest,
};
use vltava_protocol::ErrorCode;
use vltava_tests::harness::{Broker, RawClient, Tested, requests};

use super::{connect_as, new_user, text};

mod calls;
mod modern;
pub(super) mod streams;
mod transactions;

/// A permission: resource type, operation, and the error code without it.
type Permission = (i8, i8, i16);

/// One API.
struct Row {
    key: i16,
    /// All of them.
    needs: &'static [Permission],
    /// Calls it for a topic and a group of this name, and returns all error codes.
    call: fn(&mut RawClient, &str) -> Tested<Vec<i16>>,
}

const ANY: i8 = 1;
const LITERAL: i8 = 3;
/// Permission types.
const DENY: i8 = 2;
const ALLOW: i8 = 3;
/// Resource types.
pub(crate) const TOPIC: i8 = 2;
pub(crate) const GROUP: i8 = 3;
pub(crate) const CLUSTER: i8 = 4;
pub(crate) const TRANSACTIONAL_ID: i8 = 5;
/// Operations.
pub(crate) const ALL: i8 = 2;
pub(crate) const READ: i8 = 3;
pub(crate) const WRITE: i8 = 4;
pub(crate) const CREATE: i8 = 5;
pub(crate) const DELETE: i8 = 6;
pub(crate) const ALTER: i8 = 7;
pub(crate) const DESCRIBE: i8 = 8;
pub(crate) const DESCRIBE_CONFIGS: i8 = 10;
pub(crate) const ALTER_CONFIGS: i8 = 11;
pub(crate) const IDEMPOTENT_WRITE: i8 = 12;
const CLUSTER_ACTION: i8 = 9;
/// Topic, group, transactional id and cluster authorization failed.
const REJECTIONS: [i16; 4] = [29, 30, 53, 31];
/// `SaslHandshake`, `ApiVersions`, `SaslAuthenticate`, the APIs of delegation tokens, and `DescribeCluster`.
const FOR_EVERYBODY: [i16; 8] = [17, 18, 36, 38, 39, 40, 41, 60];

/// How long a new group may take to find its coordinator.
const DEADLINE: Duration = Duration::from_secs(30);

/// The rules of one user.
pub(crate) struct Rules<'a> {
    client: RawClient,
    user: &'a str,
}

impl<'a> Rules<'a> {
    pub(crate) fn of(broker: &Broker, user: &'a str) -> Tested<Self> {
        Ok(Self { client: RawClient::connect(broker.bootstrap())?, user })
    }

    /// Allows an operation on all resources of a type.
    pub(crate) fn allow(&mut self, resource: i8, operation: i8) -> Tested {
        self.add(ALLOW, resource, operation)
    }

    /// Allows an operation on one resource.
    pub(crate) fn allow_on(&mut self, resource: i8, name: &str, operation: i8) -> Tested {
        self.add_for(ALLOW, resource, name, operation)
    }

    /// Denies an operation on all resources of a type.
    pub(crate) fn deny(&mut self, resource: i8, operation: i8) -> Tested {
        self.add(DENY, resource, operation)
    }

    /// The same for one resource.
    pub(crate) fn deny_on(&mut self, resource: i8, name: &str, operation: i8) -> Tested {
        self.add_for(DENY, resource, name, operation)
    }

    fn add(&mut self, permission: i8, resource: i8, operation: i8) -> Tested {
        let name = if resource == CLUSTER { "kafka-cluster" } else { "*" };
        self.add_for(permission, resource, name, operation)
    }

    fn add_for(&mut self, permission: i8, resource: i8, name: &str, operation: i8) -> Tested {
        let rule = AclCreation::default()
            .with_resource_type(resource)
            .with_resource_name(text(name))
            .with_resource_pattern_type(LITERAL)
            .with_principal(text(&format!("User:{}", self.user)))
            .with_host(text("*"))
            .with_operation(operation)
            .with_permission_type(permission);
        let request = CreateAclsRequest::default().with_creations(vec![rule]);
        let response = self.client.call(3, &request)?;
        assert_eq!(response.results[0].error_code, 0, "{response:?}");
        Ok(())
    }

    pub(crate) fn clear(&mut self) -> Tested {
        let filter = DeleteAclsFilter::default()
            .with_resource_type_filter(ANY)
            .with_resource_name_filter(None)
            .with_pattern_type_filter(ANY)
            .with_principal_filter(Some(text(&format!("User:{}", self.user))))
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(ANY);
        let request = DeleteAclsRequest::default().with_filters(vec![filter]);
        let response = self.client.call(3, &request)?;
        assert_eq!(response.filter_results[0].error_code, 0, "{response:?}");
        Ok(())
    }
}

fn is_rejected(codes: &[i16]) -> bool {
    codes.iter().any(|code| REJECTIONS.contains(code))
}

/// Creates a group and a transactional id with the name of a topic.
pub(crate) fn new_group(bootstrap: &str, name: &str) -> Tested {
    let client = &mut RawClient::connect(bootstrap)?;
    let end = Instant::now() + DEADLINE;
    transactions::find_coordinator(client, name)?;
    while transactions::init(client, name)? != [0] {
        assert!(Instant::now() < end, "the transactional id {name} has no coordinator");
        std::thread::sleep(Duration::from_millis(20));
    }
    // The first group waits until there is a coordinator.
    while requests::coordinator(bootstrap, name).is_err()
        || calls::offset_commit(client, name)? != [0]
    {
        assert!(Instant::now() < end, "the group {name} has no coordinator");
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// All settings of the broker, as clients see them.
pub(crate) fn broker_settings(client: &mut RawClient) -> Tested<String> {
    let resource =
        DescribeConfigsResource::default().with_resource_type(4).with_resource_name(text("1"));
    let resource = resource.with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    Ok(format!("{:?}", client.call(4, &request)?))
}

/// The valid calls of an API, for a topic and a group of this name. Each is a list of requests with their
/// length prefixes, since a call may need other requests first.
pub(crate) fn record_calls(
    client: &mut RawClient,
    key: i16,
    name: &str,
) -> Tested<Vec<Vec<Vec<u8>>>> {
    let rows = calls::ROWS.iter().filter(|row| row.key == key);
    rows.map(|row| client.record(|client| (row.call)(client, name))).collect()
}

/// Needs one of two permissions, so denying only one of them does not reject the request.
const WRITE_TXN_MARKERS: i16 = 27;

/// No permission, all of them, and all but one.
pub(crate) fn every_api_needs_its_permissions(broker: &Broker) -> Tested {
    let user = new_user(broker)?;
    let mut super_user = RawClient::connect(broker.bootstrap())?;
    let name = requests::create_topic(&mut super_user, "permissions", 1, &[])?;
    new_group(broker.bootstrap(), &name)?;
    let advertised: BTreeSet<i16> = requests::advertised(&mut super_user)?.into_keys().collect();
    let known = calls::ROWS.iter().map(|row| row.key).chain(FOR_EVERYBODY).collect();
    assert_eq!(advertised, known, "every API needs a row here");

    let mut rules = Rules::of(broker, &user)?;
    let mut client = connect_as(broker, &user)?;
    for row in calls::ROWS {
        let mut call = |permissions: &str, expected: Option<i16>| -> Tested {
            let codes = (row.call)(&mut client, &name)?;
            let is_right = expected.map_or(!is_rejected(&codes), |code| codes.contains(&code));
            assert!(
                is_right,
                "api key {} with {permissions}: {codes:?}, not {expected:?}",
                row.key
            );
            Ok(())
        };
        rules.clear()?;
        call("no permissions", Some(row.needs[0].2))?;
        for (resource, operation, _) in row.needs {
            rules.allow(*resource, *operation)?;
        }
        call("all permissions that it needs", None)?;
        for (resource, operation, rejection) in row.needs {
            rules.clear()?;
            row.needs.iter().try_for_each(|permission| rules.allow(permission.0, ALL))?;
            call("more permissions than it needs", None)?;
            if row.key == WRITE_TXN_MARKERS {
                continue;
            }
            rules.deny(*resource, *operation)?;
            call("one denied", Some(*rejection))?;
        }
    }
    Ok(())
}

/// The error depends on the login and not on permissions: the anonymous client is a super user.
pub(crate) fn delegation_tokens_are_disabled(broker: &Broker) -> Tested {
    for (mut client, expected) in [
        (RawClient::connect(broker.bootstrap())?, ErrorCode::DelegationTokenRequestNotAllowed),
        (connect_as(broker, &new_user(broker)?)?, ErrorCode::DelegationTokenAuthDisabled),
    ] {
        for version in 1..=3_i16 {
            let codes = [
                client.call(version, &CreateDelegationTokenRequest::default())?.error_code,
                client.call(version.min(2), &RenewDelegationTokenRequest::default())?.error_code,
                client.call(version.min(2), &ExpireDelegationTokenRequest::default())?.error_code,
                client.call(version, &DescribeDelegationTokenRequest::default())?.error_code,
            ];
            assert_eq!(codes, [expected.code(); 4], "version {version}");
        }
    }
    Ok(())
}

/// Without permissions, nobody learns which topics and groups exist.
pub(crate) fn forbidden_resource_looks_like_a_missing_one(broker: &Broker) -> Tested {
    let user = new_user(broker)?;
    let mut super_user = RawClient::connect(broker.bootstrap())?;
    let name = requests::create_topic(&mut super_user, "hidden", 1, &[])?;
    new_group(broker.bootstrap(), &name)?;
    let mut client = connect_as(broker, &user)?;
    for row in calls::ROWS {
        let there = (row.call)(&mut client, &name)?;
        let missing = (row.call)(&mut client, "no-such-thing")?;
        assert_eq!(there, missing, "api key {}", row.key);
    }
    Ok(())
}
