//! Single decisions, and random histories in which nodes read each other's states at different times.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::Intent::{Claiming, Leaving, Serving, Waiting};
use super::*;

const SEEDS: u64 = 1_000;
const STEPS: usize = 300;

fn ids(nodes: &[i32]) -> Vec<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

/// A partition on the nodes from 1 to `replicas`.
fn quorum(replicas: usize, min_insync_replicas: usize, caught_up: &[i32]) -> Quorum {
    let nodes = (1..=replicas as i32).map(NodeId).collect();
    Quorum { voters: replicas, replicas, min_insync_replicas, nodes, caught_up: ids(caught_up) }
}

#[test]
fn node_leaves_only_if_its_partitions_can_do_without_it() {
    let up = Some(Serving);
    let down = None;
    let waits = Some(Waiting);
    let claims = Some(Claiming);
    let whole = || quorum(3, 1, &[1, 2, 3]);
    let refilled = Quorum { voters: 2, ..quorum(3, 1, &[1, 2]) };
    // Node 2 decides. The last intent is that of nodes 4 and 5.
    for (case, intents, quorum, expected, awaited) in [
        ("all are up", [up, claims, up, up], whole(), Leaving, &[][..]),
        ("it claims first", [up, waits, up, up], whole(), Claiming, &[]),
        ("one is down", [down, claims, up, up], quorum(3, 1, &[2, 3]), Waiting, &[1]),
        ("one is behind", [up, claims, up, up], quorum(3, 1, &[2, 3]), Waiting, &[1]),
        ("it is behind itself", [up, claims, up, up], quorum(3, 1, &[1, 3]), Leaving, &[]),
        ("an election", [up, claims, up, up], quorum(3, 1, &[]), Waiting, &[1, 3]),
        ("a lower id claims", [claims, claims, up, up], whole(), Waiting, &[1]),
        ("a higher id claims", [up, claims, claims, up], whole(), Claiming, &[3]),
        ("a higher id leaves", [up, claims, Some(Leaving), up], whole(), Waiting, &[3]),
        ("another one waits", [waits, claims, up, up], whole(), Leaving, &[]),
        ("all are stopping", [down, claims, waits, down], quorum(3, 1, &[2, 3]), Leaving, &[]),
        ("no majority is left", [down, claims, down, up], quorum(3, 1, &[]), Leaving, &[]),
        ("two replicas", [up, claims, up, up], quorum(2, 1, &[2]), Leaving, &[]),
        ("a disk is replaced", [up, claims, up, up], refilled, Waiting, &[3]),
        ("a high minimum", [down, claims, up, up], quorum(5, 4, &[2, 3, 4, 5]), Waiting, &[1]),
        ("all must be in sync", [up, claims, up, up], quorum(3, 3, &[1, 2, 3]), Leaving, &[]),
    ] {
        let intents = intents.into_iter().chain([intents[3]]);
        let living = (1..).map(NodeId).zip(intents).filter_map(|(id, it)| Some((id, it?)));
        let decision = decide(NodeId(2), &living.collect(), &[quorum]);
        assert_eq!(decision.intent, expected, "{case}");
        assert_eq!(Vec::from_iter(decision.awaited), ids(awaited), "{case}");
    }
}

/// A node of the model.
#[derive(Clone, Debug)]
struct Member {
    /// `None` while it is down.
    intent: Option<Intent>,
    /// By partition.
    caught_up: Vec<bool>,
    round: Option<Round>,
}

/// What a node has read so far, and what has happened since it began.
#[derive(Clone, Debug, Default)]
struct Round {
    unread: Vec<usize>,
    intents: BTreeMap<NodeId, Intent>,
    /// By partition.
    caught_up: Vec<Vec<NodeId>>,
    /// The nodes that were up all the time.
    steady: BTreeSet<usize>,
    /// The nodes that have crashed or fallen behind. No decision can foresee that.
    failed: BTreeSet<usize>,
}

struct Model {
    random: ChaCha8Rng,
    members: Vec<Member>,
    /// The nodes and `min.insync.replicas` of each.
    partitions: Vec<(Vec<usize>, usize)>,
    /// A planted bug: the claims of other nodes are not seen.
    hides_claims: bool,
    unsafe_stops: usize,
}

impl Model {
    fn new(seed: u64, hides_claims: bool) -> Self {
        let mut model = Self {
            random: ChaCha8Rng::seed_from_u64(seed),
            members: Vec::new(),
            partitions: Vec::new(),
            hides_claims,
            unsafe_stops: 0,
        };
        let (nodes, partitions) = (3 + model.below(4), 1 + model.below(4));
        for _ in 0..partitions {
            let mut hosts: Vec<_> = (0..nodes).collect();
            for _ in 0..model.below(nodes) {
                hosts.swap_remove(model.below(hosts.len()));
            }
            let min_insync_replicas = 1 + model.below(hosts.len());
            model.partitions.push((hosts, min_insync_replicas));
        }
        let caught_up = vec![true; partitions];
        model.members = vec![Member { intent: Some(Serving), caught_up, round: None }; nodes];
        model
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random.next_u32() as usize % bound
    }

    fn signal(&mut self, node: usize) {
        if self.members[node].intent == Some(Serving) {
            self.members[node].intent = Some(Claiming);
        }
    }

    fn rounds(&mut self) -> impl Iterator<Item = &mut Round> {
        self.members.iter_mut().filter_map(|member| member.round.as_mut())
    }

    fn exit(&mut self, node: usize) {
        let caught_up = vec![false; self.partitions.len()];
        self.members[node] = Member { intent: None, caught_up, round: None };
        for round in self.rounds() {
            round.steady.remove(&node);
        }
    }

    fn fail(&mut self, node: usize, partition: Option<usize>) {
        for round in self.rounds() {
            round.failed.insert(node);
        }
        match partition {
            Some(partition) => self.members[node].caught_up[partition] = false,
            None => self.exit(node),
        }
    }

    /// Starts a node, or lets one of its replicas catch up.
    fn recover(&mut self, node: usize) {
        let partition = self.below(self.partitions.len());
        let member = &mut self.members[node];
        member.caught_up[partition] = member.intent.is_some();
        member.intent.get_or_insert(Serving);
    }

    /// One step of a node that stops: it begins a round, reads one node, decides, or exits.
    fn step(&mut self, node: usize, gets_response: bool) {
        match self.members[node].intent {
            None | Some(Serving) => return,
            Some(Leaving) => return self.exit(node),
            Some(Waiting | Claiming) => {}
        }
        let Some(mut round) = self.members[node].round.take() else {
            let unread: Vec<_> = (0..self.members.len()).collect();
            let steady = unread.iter().copied().filter(|it| self.members[*it].intent.is_some());
            let steady = steady.collect();
            let caught_up = vec![Vec::new(); self.partitions.len()];
            self.members[node].round =
                Some(Round { unread, caught_up, steady, ..Round::default() });
            return;
        };
        if round.unread.is_empty() {
            return self.conclude(node, &round);
        }
        let other = round.unread.swap_remove(self.below(round.unread.len()));
        let id = NodeId(other as i32);
        let member = &self.members[other];
        if other != node && !gets_response {
            round.intents.insert(id, Serving);
        } else if let Some(intent) = member.intent {
            let is_hidden = self.hides_claims && other != node && intent == Claiming;
            round.intents.insert(id, if is_hidden { Waiting } else { intent });
            for (at, (hosts, _)) in self.partitions.iter().enumerate() {
                if hosts.contains(&other) && member.caught_up[at] {
                    round.caught_up[at].push(id);
                }
            }
        }
        self.members[node].round = Some(round);
    }

    fn conclude(&mut self, node: usize, round: &Round) {
        let own = self.partitions.iter().enumerate().filter(|(_, it)| it.0.contains(&node));
        let quorums = own.map(|(at, (hosts, min_insync_replicas))| Quorum {
            voters: hosts.len(),
            replicas: hosts.len(),
            min_insync_replicas: *min_insync_replicas,
            nodes: hosts.iter().map(|host| NodeId(*host as i32)).collect(),
            caught_up: round.caught_up[at].clone(),
        });
        let quorums: Vec<_> = quorums.collect();
        let intent = decide(NodeId(node as i32), &round.intents, &quorums).intent;
        self.members[node].intent = Some(intent);
        self.unsafe_stops += usize::from(intent == Leaving && !self.is_safe(node, round));
    }

    /// Judges a stop by the true state of the cluster, and not by what the node has read.
    fn is_safe(&self, node: usize, round: &Round) -> bool {
        let is_kept = |(at, (hosts, min_insync_replicas)): (usize, &(Vec<usize>, usize))| {
            let stays = |host: &&usize| {
                let member = &self.members[**host];
                member.caught_up[at] && member.intent != Some(Leaving)
                    || **host != node && round.failed.contains(*host)
            };
            let staying = hosts.iter().filter(stays).count();
            let steady = hosts.iter().filter(|host| round.steady.contains(*host)).count();
            let majority = hosts.len() / 2 + 1;
            let holds = |bound: usize| staying >= bound || steady < bound || bound == hosts.len();
            !hosts.contains(&node)
                || majority == hosts.len()
                || holds(majority) && holds(majority.max(*min_insync_replicas))
        };
        round.steady.iter().all(|it| self.members[*it].intent != Some(Serving))
            || self.partitions.iter().enumerate().all(is_kept)
    }

    fn run_with_faults(&mut self) {
        for _ in 0..STEPS {
            let (node, partition) =
                (self.below(self.members.len()), self.below(self.partitions.len()));
            match self.below(100) {
                0 => self.fail(node, None),
                1 => self.fail(node, Some(partition)),
                2..5 => self.signal(node),
                5..7 => {
                    self.signal(node);
                    self.signal((node + 1) % self.members.len());
                }
                7..25 => self.recover(node),
                chance => self.step(node, chance > 26),
            }
        }
    }

    /// Returns whether all stops end without further faults. Nodes take turns, so that they also conflict in
    /// every round.
    fn settles(&mut self, restarts: bool) -> bool {
        (0..STEPS).any(|_| {
            for node in 0..self.members.len() {
                self.step(node, true);
                if restarts {
                    self.recover(node);
                }
            }
            self.members.iter().all(|member| matches!(member.intent, None | Some(Serving)))
        })
    }
}

#[test]
fn stops_in_random_histories_are_safe_and_all_end() {
    for seed in 0..SEEDS {
        let mut model = Model::new(seed, false);
        model.run_with_faults();
        assert!(model.settles(true), "seed {seed}: a rollout does not end");
        (0..model.members.len()).for_each(|node| model.signal(node));
        assert!(model.settles(false), "seed {seed}: the whole cluster does not stop");
        assert_eq!(model.unsafe_stops, 0, "seed {seed}");
    }
}

#[test]
fn model_detects_nodes_that_ignore_the_claims_of_others() {
    let is_detected = |seed| {
        let mut model = Model::new(seed, true);
        model.run_with_faults();
        model.unsafe_stops > 0
    };
    assert!((0..SEEDS).any(is_detected));
}

/// All states of the directed links between the other nodes, for three to five replicas.
#[test]
fn node_leaves_exactly_if_another_one_can_win_an_election_without_it() {
    for replicas in 3..=5 {
        let nodes: Vec<_> = (1..=replicas).map(NodeId).collect();
        let others = &nodes[1..];
        let intents =
            others.iter().map(|it| (*it, Serving)).chain([(nodes[0], Claiming)]).collect();
        let links = others.iter().flat_map(|from| others.iter().map(move |to| (*from, *to)));
        let links: Vec<_> = links.filter(|(from, to)| from != to).collect();
        for bits in 0..1_u32 << links.len() {
            let cut: Vec<_> =
                (0..links.len()).filter(|at| bits >> at & 1 == 1).map(|at| links[at]).collect();
            let passes = |from, to| !cut.contains(&(from, to));
            let can_win = |candidate: &NodeId| {
                let asked = others.iter().filter(|voter| passes(*candidate, **voter));
                2 * asked.filter(|voter| passes(**voter, *candidate)).count() > nodes.len()
            };
            let caught_up = connected(&nodes, &intents, |to, from| passes(from, to));
            let decision =
                decide(nodes[0], &intents, &[Quorum { caught_up, ..quorum(nodes.len(), 1, &[]) }]);
            assert_eq!(decision.intent == Leaving, others.iter().any(can_win), "{cut:?}");
        }
    }
}
