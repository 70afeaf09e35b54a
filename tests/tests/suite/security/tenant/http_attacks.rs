//! The floods with which a tenant occupies the admin port, the REST API and the registry.

use serde_json::json;
use vltava_tests::harness::{Broker, RawClient, Tested, requests};

use super::super::floods::{AT_ONCE, Flood, check_served, slow_sql, store_bombs};
use super::attacks::Tenant;

/// The connections that these three ports accept from one address with 1,024 file descriptors.
const FEW_CONNECTIONS: [usize; 3] = [8, 32, 16];

pub(super) struct HttpAttacks<'a> {
    broker: &'a Broker,
    hostile: &'a Tenant,
    honest: &'a Tenant,
    /// The topic with hostile records.
    bombs: String,
}

impl<'a> HttpAttacks<'a> {
    pub(super) fn new(broker: &'a Broker, hostile: &'a Tenant, honest: &'a Tenant) -> Tested<Self> {
        let mut client = RawClient::connect(broker.bootstrap())?;
        let bombs = requests::create_topic(&mut client, "bombs", 1, &[])?;
        store_bombs(broker, &bombs)?;
        Ok(Self { broker, hostile, honest, bombs })
    }

    /// Tries to occupy all connections of a node with few file descriptors.
    pub(super) fn reach_limits(&self) -> Tested {
        let [_admin, mut rest, _registry] = self.start(0, FEW_CONNECTIONS)?;
        let statuses = rest.await_responses(1)?;
        assert!(statuses.contains(&429), "{statuses:?}");
        self.check_served()
    }

    /// Starts full floods, which last until they are dropped.
    pub(super) fn flood(&self, round: usize) -> Tested<[Flood; 3]> {
        let floods = self.start(round, [AT_ONCE; 3])?;
        self.check_served()?;
        Ok(floods)
    }

    /// Starts requests that last long, that search the bombs, or that query them, depending on the round.
    fn start(&self, round: usize, counts: [usize; 3]) -> Tested<[Flood; 3]> {
        let broker = self.broker;
        let user = &self.hostile.user;
        let topic = &self.bombs;
        let search = format!("GET /console/api/search?topic={topic}&text=zzz&budget=10000");
        let query = json!({ "sql": format!("SELECT count(*) FROM \"{topic}\"") }).to_string();
        let (page, body, offset) = match round % 3 {
            0 => ("POST /sql", slow_sql(), "latest"),
            1 => (search.as_str(), String::new(), "earliest"),
            _ => ("POST /sql", query, "2"),
        };
        let read =
            format!("GET /topics/{topic}/partitions/0/records?offset={offset}&wait_ms=60000");
        let check = format!("POST /compatibility/subjects/{topic}-key/versions");
        let symbols: Vec<_> = (0..2_000).map(|number| format!("s{number}")).collect();
        let schema = json!({ "type": "enum", "name": "e", "symbols": symbols }).to_string();
        let schema = json!({ "schema": schema }).to_string();
        Ok([
            Flood::start(broker.admin(), user, page, &body, counts[0])?,
            Flood::start(broker.http()?, user, &read, "", counts[1])?,
            Flood::start(broker.listener("registry")?, user, &check, &schema, counts[2])?,
        ])
    }

    fn check_served(&self) -> Tested {
        check_served(self.broker, &self.honest.user, &self.honest.topic, "floods on all ports")
    }
}
