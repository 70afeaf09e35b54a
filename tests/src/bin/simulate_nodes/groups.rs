//! A member of a consumer group, which checks that its committed offsets survive and never go back.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;
use vltava_client::group::Offsets;
use vltava_client::group::member::{Member, MemberOptions, Standing};
use vltava_client::{Client, ClientError};
use vltava_protocol::ids::Offset;

use crate::honesty::Activity;
use crate::ledger;
use crate::workload::{PARTITIONS, TOPIC, WRITE_PAUSE_MS, Workload};

const GROUP: &str = "readers";
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
/// The member joins again after this many commits, to read the offsets that it has committed.
const COMMITS_PER_GENERATION: usize = 5;

/// Each commit has a higher offset than the one before, and the same one for all partitions.
#[derive(Default)]
struct Commits {
    /// The last offset that was acknowledged or read.
    known: Cell<Option<Offset>>,
    /// The last offset that was sent.
    sent: Cell<Offset>,
}

/// Commits offsets, and never ends.
pub(crate) async fn commit_offsets(mut workload: Workload) {
    let options = MemberOptions {
        group: GROUP.to_owned(),
        topics: vec![TOPIC.to_owned()],
        session_timeout: SESSION_TIMEOUT,
        rebalance_timeout: SESSION_TIMEOUT,
    };
    let commits = Commits::default();
    let kept = RefCell::new(None);
    workload
        .retry::<Infallible>(async |workload, client| {
            let mut member = kept.take().unwrap_or_else(|| Member::new(options.clone()));
            loop {
                if let Err(error) = commits.run_generation(workload, client, &mut member).await {
                    kept.replace(Some(member));
                    return Err(error);
                }
            }
        })
        .await;
}

impl Commits {
    /// As for a real consumer, the join precedes the read. It fences the commits that are still on their way.
    async fn run_generation(
        &self,
        workload: &mut Workload,
        client: &mut Client,
        member: &mut Member,
    ) -> Result<(), ClientError> {
        member.join(client).await?;
        let committed = client.committed(GROUP, None).await?;
        let key = |partition| (TOPIC.to_owned(), partition);
        self.check(PARTITIONS.map(|partition| committed.get(&key(partition)).map(|it| it.offset)));
        for _ in 0..COMMITS_PER_GENERATION {
            let offset = Offset(self.sent.get().0 + 1);
            self.sent.set(offset);
            let offsets = Offsets::from(PARTITIONS.map(|partition| (key(partition), offset)));
            if member.commit(client, &offsets).await? != Standing::Steady {
                break;
            }
            self.known.set(Some(offset));
            workload.ledger.borrow_mut().progress.note(Activity::OffsetCommits);
            sleep(workload.random.millis(WRITE_PAUSE_MS)).await;
        }
        Ok(())
    }

    fn check(&self, read: [Option<Offset>; PARTITIONS.len()]) {
        let (known, sent) = (self.known.get(), self.sent.get());
        if read.iter().any(|offset| *offset != read[0]) {
            ledger::violate(format!("the group has only a part of a commit: {read:?}"));
        } else if read[0] < known {
            ledger::violate(format!("the group has gone back from {known:?} to {:?}", read[0]));
        } else if read[0] > Some(sent) {
            ledger::violate(format!("the group has {:?}, which nobody has committed", read[0]));
        }
        self.known.set(read[0]);
    }
}
