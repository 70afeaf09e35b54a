//! Queries for the console. The node that receives a request sends the query to all others and
//! combines the results.

use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use vltava_findings::group_report::GroupReport;
use vltava_findings::rules::About;
use vltava_findings::stats::NodeStats;
use vltava_metadata::security::{Operation, Resource, TopicKey};
use vltava_node::peer_request;
use vltava_node::peers::hello::Purpose;
use vltava_node::peers::request::{PeerApi, PeerRequest};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{NodeId, PartitionIndex};

use super::Console;
use super::history::HistoryPart;
use super::record::{RecordPart, record_part};
pub use super::search::Search;
use super::search::{BUDGET_MS_MAX, SearchResult, search};
use super::topics::{self, TopicPart, TopicRow};
use super::watch::journal::Event;
use super::watch::late_groups::LateGroups;
use crate::admin::explain::explain;

/// How long other nodes may take to respond, so that one that hangs does not block a page.
const TIMEOUT: Duration = Duration::from_secs(3);

/// A query that each node runs on its own data.
pub trait ConsoleQuery: PeerRequest + Clone {
    /// Whether this is a search. Only a few searches run at a time; others wait.
    const IS_SEARCH: bool = false;

    /// Runs the query. Reads files, so it must run on a thread that may block. May end early if
    /// `caller` is gone.
    fn look_up(&self, console: &Console, caller: &Weak<()>) -> Self::Response;
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Figures;

/// The busiest topics with `part` in their names.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Topics {
    pub(super) part: String,
    pub(super) limit: usize,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TopicsNamed {
    pub(super) names: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Topic {
    pub(super) name: String,
    /// For what it would delete with this retention time.
    #[serde(default)]
    pub(super) retention_ms: Option<i64>,
}

/// Sets the offset of a group in one partition. Nodes that do not coordinate it respond with an error code.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SetOffset {
    pub(super) group: String,
    pub(super) topic: String,
    pub(super) partition: i32,
    pub(super) offset: i64,
}

/// The report on a consumer group by its coordinator. Other nodes respond with an error code.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Group {
    pub(super) name: String,
}

/// What happened in the last days.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct History {
    /// The time of the events.
    pub(super) events: RangeInclusive<i64>,
    /// The time of the lags.
    pub(super) late: RangeInclusive<i64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Record {
    pub(super) topic: String,
    pub(super) partition: i32,
    pub(super) offset: i64,
}

peer_request!(Figures -> NodeStats, TIMEOUT, ConsoleFigures);
peer_request!(Topics -> Vec<TopicRow>, TIMEOUT, ConsoleTopics);
peer_request!(TopicsNamed -> Vec<TopicRow>, TIMEOUT, ConsoleTopicsNamed);
peer_request!(Topic -> TopicPart, TIMEOUT, ConsoleTopic);
peer_request!(Group -> Result<GroupReport, i16>, TIMEOUT, ConsoleGroup);
peer_request!(Record -> RecordPart, TIMEOUT, ConsoleRecord);
peer_request!(History -> HistoryPart, TIMEOUT, ConsoleHistory);
peer_request!(SetOffset -> Result<(), i16>, TIMEOUT, ConsoleSetOffset);

impl PeerRequest for Search {
    const API: PeerApi = PeerApi::ConsoleSearch;
    const PURPOSE: Purpose = Purpose::Reads;
    type Response = SearchResult;

    fn timeout(&self) -> Duration {
        TIMEOUT + Duration::from_millis(self.budget_ms.min(BUDGET_MS_MAX))
    }
}

impl ConsoleQuery for Figures {
    fn look_up(&self, console: &Console, _: &Weak<()>) -> NodeStats {
        NodeStats::clone(&console.sampler.look())
    }
}

impl ConsoleQuery for Topics {
    fn look_up(&self, console: &Console, _: &Weak<()>) -> Vec<TopicRow> {
        let (metadata, window) = (console.access.metadata(), console.sampler.window());
        let may =
            |name: &str| metadata.may(Operation::Describe, Resource::Topic(TopicKey::Name(name)));
        topics::busiest(&console.node, &window, &self.part, self.limit, may)
    }
}

impl ConsoleQuery for TopicsNamed {
    fn look_up(&self, console: &Console, _: &Weak<()>) -> Vec<TopicRow> {
        let metadata = console.access.metadata();
        let may = |name: &&String| {
            metadata.may(Operation::Describe, Resource::Topic(TopicKey::Name(name)))
        };
        let names: Vec<_> = self.names.iter().filter(may).cloned().collect();
        topics::named(&console.node, &console.sampler.window(), &names)
    }
}

impl ConsoleQuery for Topic {
    fn look_up(&self, console: &Console, _: &Weak<()>) -> TopicPart {
        let topic = console.access.topic(Operation::Describe, self.name.as_str());
        let part = |_| topics::part(&console.node, &self.name, self.retention_ms);
        topic.map_or_else(|_| TopicPart::default(), part)
    }
}

impl ConsoleQuery for Group {
    fn look_up(&self, console: &Console, _: &Weak<()>) -> Result<GroupReport, i16> {
        console.access.group(Operation::Describe, &self.name).map_err(ErrorCode::code)?;
        explain(&console.node, &self.name).map_err(ErrorCode::code)
    }
}

impl ConsoleQuery for Search {
    const IS_SEARCH: bool = true;

    fn look_up(&self, console: &Console, caller: &Weak<()>) -> SearchResult {
        search(&console.access, self, caller)
    }
}

impl ConsoleQuery for History {
    fn look_up(&self, console: &Console, _: &Weak<()>) -> HistoryPart {
        let metadata = console.access.metadata();
        let may = |event: &Event| match &event.about {
            About::Topic(name) => {
                metadata.may(Operation::Describe, Resource::Topic(TopicKey::Name(name)))
            }
            About::Group(name) | About::Pipeline(name) => {
                metadata.may(Operation::Describe, Resource::Group(name))
            }
            About::Node(_) | About::Client(_) | About::Cluster => {
                metadata.may(Operation::Describe, Resource::Cluster)
            }
        };
        let mut events = console.events.read(&self.events);
        events.retain(may);
        let may = |name: &String| metadata.may(Operation::Describe, Resource::Group(name));
        let mut late = console.late_groups.read(&self.late);
        for LateGroups { lags_ms, .. } in &mut late {
            lags_ms.retain(|name, _| may(name));
        }
        HistoryPart { events, late }
    }
}

impl ConsoleQuery for Record {
    fn look_up(&self, console: &Console, _: &Weak<()>) -> RecordPart {
        let partition = PartitionIndex(self.partition);
        record_part(console, &self.topic, partition, self.offset.into())
    }
}

/// The results of all nodes.
pub(super) struct Answers<T> {
    /// The result of this node comes first.
    pub(super) parts: Vec<T>,
    /// Live nodes that did not respond, or whose response could not be read.
    pub(super) unresponsive: Vec<i32>,
}

impl Console {
    /// Runs a query on this node and on all other live ones.
    pub(super) async fn ask<Q: ConsoleQuery>(self: &Arc<Self>, query: Q) -> Answers<Q::Response> {
        let mut asked = JoinSet::new();
        for node in self.others().into_iter().filter(|node| self.node.peers.is_alive(*node)) {
            let (peers, query) = (self.node.peers.clone(), query.clone());
            let caller = self.access.caller().clone();
            asked.spawn(async move { (node, peers.ask_as(caller, node, &query).await.ok()) });
        }
        let own = self.look_up(query).await;
        let (mut parts, mut unresponsive) = (Vec::from_iter(own), Vec::new());
        let mut others = asked.join_all().await;
        others.sort_by_key(|(node, _)| *node);
        for (node, answer) in others {
            match answer {
                Some(part) => parts.push(part),
                None => unresponsive.push(node.0),
            }
        }
        Answers { parts, unresponsive }
    }

    /// The other nodes of the cluster, live or not.
    fn others(&self) -> Vec<NodeId> {
        let image = self.node.follower.image();
        let members = image.controllers.members.iter().map(|member| NodeId(member.node));
        members.filter(|node| *node != self.node.node_id).collect()
    }

    /// The nodes of the cluster that are down.
    pub(super) fn gone(&self) -> Vec<i32> {
        let others = self.others().into_iter();
        others.filter(|node| !self.node.peers.is_alive(*node)).map(|node| node.0).collect()
    }

    /// Runs a query on this node only. Dropping the future ends a search early.
    pub async fn look_up<Q: ConsoleQuery>(
        self: &Arc<Self>,
        query: Q,
    ) -> Result<Q::Response, ErrorCode> {
        let _turn = if Q::IS_SEARCH { Some(self.searches.acquire().await) } else { None };
        let (console, caller) = (Arc::clone(self), Arc::new(()));
        let is_there = Arc::downgrade(&caller);
        let found = tokio::task::spawn_blocking(move || query.look_up(&console, &is_there)).await;
        found.map_err(|failure| {
            tracing::error!(%failure, "a query of the console failed");
            ErrorCode::UnknownServerError
        })
    }
}
