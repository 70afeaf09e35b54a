//! `vltava consume --group`: joins a consumer group, and prints the records of its assigned partitions.
//!
//! ```text
//! join ──> start at the committed offsets ──> fetch, print, commit, heartbeat ──> leave
//!  ^                                                │
//!  └─────────────────── rebalance ──────────────────┘
//! ```
//!
//! Records are printed before they are committed, so a crash may repeat records but loses none. Everything
//! runs in one task: if the output blocks, heartbeats stop, and after the session timeout other members
//! take over.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use tokio::time::Instant;
use vltava_client::group::Offsets;
use vltava_client::group::member::{Member, MemberOptions, Standing};
use vltava_client::group::protocol::Partitions;
use vltava_client::waiting::Wait;
use vltava_client::{Client, ClusterTopic, ConsumedRecord, StartOffset};
use vltava_protocol::ids::{Offset, PartitionIndex};

use super::{ConsumeArgs, Printer, interrupted, out_of_range};
use crate::CommandError;

const REBALANCE_TIMEOUT: Duration = Duration::from_mins(1);
const HEARTBEATS_PER_SESSION: u32 = 15;
/// Timeout of the last commit, and of leaving the group.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(super) struct GroupArgs {
    /// Join this consumer group, and read only the partitions that it assigns to this member.
    #[arg(long, value_name = "NAME", conflicts_with = "partition")]
    group: Option<String>,
    /// How often a group member commits its offsets, in milliseconds.
    #[arg(long, value_name = "MS", default_value_t = 5_000, requires = "group")]
    commit_interval: u64,
    /// Session timeout of the group member, in milliseconds.
    #[arg(long, value_name = "MS", default_value_t = 45_000, requires = "group")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3_600_000))]
    session_timeout: u64,
}

impl GroupArgs {
    pub(super) fn is_given(&self) -> bool {
        self.group.is_some()
    }
}

/// A group member, and its progress.
struct GroupConsumer {
    client: Client,
    member: Member,
    topic: ClusterTopic,
    start: StartOffset,
    printer: Printer,
    /// The next offsets to fetch. Everything before them was printed.
    positions: BTreeMap<PartitionIndex, Offset>,
    committed: BTreeMap<PartitionIndex, Offset>,
    is_joined: bool,
    heartbeat_interval: Duration,
    heartbeat_due: Instant,
    commit_interval: Duration,
    commit_due: Instant,
}

/// Reads until there were enough records, or until Ctrl-C; then commits and leaves. A second Ctrl-C exits
/// at once.
pub(super) async fn consume(args: ConsumeArgs) -> Result<(), CommandError> {
    let mut consumer = GroupConsumer::new(&args).await?;
    let done = tokio::select! {
        done = consumer.read() => done,
        () = interrupted() => Ok(()),
    };
    // Even after a failure: else the others would wait for the session timeout.
    let left = tokio::select! {
        left = consumer.leave() => left,
        () = interrupted() => {
            Err(CommandError::Failed("interrupted before leaving the group".to_owned()))
        }
    };
    done.and(left)
}

impl GroupConsumer {
    async fn new(args: &ConsumeArgs) -> Result<Self, CommandError> {
        if matches!(args.start(), StartOffset::At(_)) {
            let wrong = "--offset N cannot be used with --group; see `vltava group reset-offsets`";
            return Err(CommandError::Usage(wrong.to_owned()));
        }
        let mut client = args.client.connect().await?;
        let topic = client.topic(&args.topic, false).await?;
        let session_timeout = Duration::from_millis(args.group.session_timeout);
        let member = Member::new(MemberOptions {
            group: args.group.group.clone().expect("the option is given"),
            topics: vec![args.topic.clone()],
            session_timeout,
            rebalance_timeout: REBALANCE_TIMEOUT,
        });
        Ok(Self {
            client,
            member,
            topic,
            start: args.start(),
            printer: Printer::new(args),
            positions: BTreeMap::new(),
            committed: BTreeMap::new(),
            is_joined: false,
            heartbeat_interval: session_timeout / HEARTBEATS_PER_SESSION,
            heartbeat_due: Instant::now(),
            commit_interval: Duration::from_millis(args.group.commit_interval),
            commit_due: Instant::now(),
        })
    }

    /// Reads records. Tolerates temporary failures for up to the request timeout.
    async fn read(&mut self) -> Result<(), CommandError> {
        let mut failing = None;
        let mut unassigned = Wait::begin();
        loop {
            match self.step().await {
                Ok(Step::Done) => return Ok(()),
                Ok(Step::Idle) => {
                    unassigned.note(&"the group has assigned no partition to this member");
                }
                Ok(Step::Progressed) => failing = None,
                Err(CommandError::Client(error)) if error.is_transient() => {
                    let wait = failing.get_or_insert_with(Wait::begin);
                    if !wait.retry(self.client.timeout(), &error).await {
                        return Err(error.into());
                    }
                }
                Err(error) => return Err(error),
            }
            if !self.positions.is_empty() {
                unassigned = Wait::begin();
            }
        }
    }

    async fn step(&mut self) -> Result<Step, CommandError> {
        if !self.is_joined {
            self.join().await?;
            return Ok(Step::Progressed);
        }
        if Instant::now() >= self.heartbeat_due {
            let standing = self.member.heartbeat(&mut self.client).await?;
            self.heartbeat_due = Instant::now() + self.heartbeat_interval;
            self.handle_standing(standing).await?;
            return Ok(Step::Progressed);
        }
        if Instant::now() >= self.commit_due {
            let standing = self.commit().await?;
            self.handle_standing(standing).await?;
            return Ok(Step::Progressed);
        }
        let Some(wait) = self.printer.next_wait(self.client.timeout()) else {
            return Ok(Step::Done);
        };
        let due = self.heartbeat_due.min(self.commit_due);
        let wait = wait.min(due.saturating_duration_since(Instant::now()));
        if self.positions.is_empty() {
            tokio::time::sleep(wait).await;
            return Ok(Step::Idle);
        }
        self.fetch(wait).await?;
        Ok(Step::Progressed)
    }

    /// Joins the group, and looks up where to start.
    async fn join(&mut self) -> Result<(), CommandError> {
        self.positions.clear();
        self.committed.clear();
        self.member.join(&mut self.client).await?;
        let name = self.topic.name.clone();
        let assigned = self.member.assignment().get(&name).cloned().unwrap_or_default();
        self.topic = self.client.topic(&name, false).await?;
        let group = &self.member.options().group;
        let wanted = Partitions::from([(name, assigned.clone())]);
        let committed = self.client.committed(group, Some(&wanted)).await?;
        let of_topic = committed.into_iter().map(|((_, index), one)| (index, one.offset));
        self.committed = of_topic.collect();
        self.positions = self.committed.clone();
        let is_new = |index: &PartitionIndex| !self.positions.contains_key(index);
        let new: Vec<PartitionIndex> = assigned.into_iter().filter(is_new).collect();
        self.positions.extend(self.client.start_offsets(&self.topic, &new, self.start).await?);
        self.is_joined = true;
        self.heartbeat_due = Instant::now() + self.heartbeat_interval;
        self.commit_due = Instant::now() + self.commit_interval;
        self.printer.reset_idle_timer();
        Ok(())
    }

    /// Reacts to the member's standing in the group.
    async fn handle_standing(&mut self, standing: Standing) -> Result<(), CommandError> {
        match standing {
            Standing::Steady => return Ok(()),
            // The group accepts commits until all members have rejoined.
            Standing::Rebalance => drop(self.commit().await?),
            Standing::Lost => {}
        }
        self.is_joined = false;
        Ok(())
    }

    async fn commit(&mut self) -> Result<Standing, CommandError> {
        self.commit_due = Instant::now() + self.commit_interval;
        let is_new = |(index, offset): &(&PartitionIndex, &Offset)| {
            self.committed.get(index) != Some(*offset)
        };
        let offset = |(index, offset): (&PartitionIndex, &Offset)| {
            ((self.topic.name.clone(), *index), *offset)
        };
        let offsets: Offsets = self.positions.iter().filter(is_new).map(offset).collect();
        let standing = self.member.commit(&mut self.client, &offsets).await?;
        if standing == Standing::Steady {
            self.committed = self.positions.clone();
        }
        Ok(standing)
    }

    /// Fetches and prints records. The positions advance only after that.
    async fn fetch(&mut self, wait: Duration) -> Result<(), CommandError> {
        let mut positions = self.positions.clone();
        let fetched = self.client.fetch(&self.topic, &mut positions, wait).await;
        let consumed = match fetched {
            Err(error) if error.is_transient() => {
                // The leader may have changed.
                self.topic = self.client.topic(&self.topic.name, false).await?;
                return Err(error.into());
            }
            fetched => fetched?,
        };
        if consumed.moved {
            self.topic = self.client.topic(&self.topic.name, false).await?;
        }
        self.printer.note_blocked(&self.topic, &consumed.blocked);
        let rest = self.printer.print(&mut self.client, consumed.records).await?;
        rewind(&mut positions, &rest);
        self.positions = positions;
        self.reset_positions(&consumed.out_of_range).await
    }

    /// Restarts partitions whose position was deleted as if the group had no offset for them.
    async fn reset_positions(&mut self, lost: &[PartitionIndex]) -> Result<(), CommandError> {
        for index in lost {
            let gone = out_of_range(&self.topic, *index, self.positions[index]);
            let found = self.client.start_offsets(&self.topic, &[*index], self.start).await?;
            let offset = found.get(index).copied().ok_or(gone)?;
            eprintln!(
                "vltava: offset {} of {}-{index} no longer exists, continuing at {offset}",
                self.positions[index], self.topic.name
            );
            self.positions.insert(*index, offset);
        }
        Ok(())
    }

    /// Commits what was printed and leaves the group.
    async fn leave(&mut self) -> Result<(), CommandError> {
        let committed = if self.is_joined {
            self.retry(async |consumer| consumer.commit().await.map(drop)).await
        } else {
            Ok(())
        };
        let left =
            async |consumer: &mut Self| Ok(consumer.member.leave(&mut consumer.client).await?);
        self.retry(left).await?;
        committed
    }

    /// Retries a last step after a temporary failure, such as a restarted broker.
    async fn retry(
        &mut self,
        mut step: impl AsyncFnMut(&mut Self) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        let mut wait = Wait::begin();
        let limit = LEAVE_TIMEOUT.min(self.client.timeout());
        loop {
            match step(self).await {
                Err(CommandError::Client(error))
                    if error.is_transient() && wait.retry(limit, &error).await => {}
                done => return done,
            }
        }
    }
}

/// The result of a step.
enum Step {
    Progressed,
    Idle,
    /// There were enough records.
    Done,
}

/// Moves the positions back to the first record of each partition that was not printed.
fn rewind(positions: &mut BTreeMap<PartitionIndex, Offset>, records: &[ConsumedRecord]) {
    for record in records {
        if let Some(position) = positions.get_mut(&record.partition) {
            *position = (*position).min(record.offset);
        }
    }
}
