//! The table of the pools whose sizes do not follow `memory.bytes`. Most count requests or threads.
//!
//! The owner of a pool creates it from its row. It exists once per node, unless its row says otherwise.
//! A limit for one connection or one address is no pool, and neither is a division of a pool.

use super::{MIB, Pool, PoolLimits, cores};

/// Each row has a name, the total, the limit per user, and the reserve for super users.
macro_rules! fixed_pools {
    ($cores:ident; $($(#[$doc:meta])* $name:ident: $total:expr, $per_user:expr, $reserve:expr;)*) => {
        /// A row of the table.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum FixedPool {
            $($(#[$doc])* $name,)*
        }

        impl FixedPool {
            const ALL: &[Self] = &[$(Self::$name,)*];

            /// Its limits on a machine with this many cores.
            pub const fn limits(self, $cores: usize) -> PoolLimits {
                match self {
                    $(Self::$name => {
                        PoolLimits { total: $total, per_user: $per_user, reserve: $reserve }
                    })*
                }
            }
        }
    };
}

fixed_pools! {
    cores;
    /// CPU-bound work. There is one more permit than cores, so that a second user does not wait.
    Cpu: cores + 1, cores, 0;
    /// Readers that wait for memory. They must not fill the blocking pool: a producer needs it to release
    /// that memory.
    Readers: 128, 32, 0;
    /// The threads on which the SQL pipelines of one owner process records. They include the spare one, so
    /// that a light pipeline does not wait for its owner's busy ones. A small node has fewer.
    TaskThreads: usize::MAX, if cores >= 8 { cores + 1 } else { 8 }, 0;

    /// Long Kafka requests. Some wait for others, so a core has several. A small node has fewer per user.
    KafkaLongRequests: 4 * cores, 2 * cores, 1;
    /// The password checks of Kafka clients.
    KafkaPasswordChecks: cores.div_ceil(2), cores.div_ceil(2), 0;
    /// The regular expressions of Kafka clients that are being compiled or matched.
    KafkaPatterns: cores.div_ceil(2), cores.div_ceil(2), 0;
    /// The bytes of the internal topics that streams groups are creating: several hundred topics per user.
    TopicCreationBytes: 20 * MIB, 4 * MIB, 4 * MIB;
    /// The password checks of the PostgreSQL port.
    PostgresPasswordChecks: 1, 1, 0;

    /// For each HTTP port: the password checks. Each address counts as a user.
    HttpPasswordChecks: 1, 1, 0;
    /// For each HTTP port: the urgent requests that wait for a password check.
    HttpUrgentLogins: 1, 1, 0;
    /// For each HTTP port: the bodies that are read although their pool is full.
    HttpExpressBodies: 1, 1, 0;
    /// For each HTTP port: the pages, and the calls of the schema registry.
    HttpPages: 64, 6, 16;
    /// For each HTTP port: the pages of the console that read records or schemas.
    HttpReads: 4, 1, 1;
    /// For each HTTP port: the threads of SQL requests.
    HttpSqlRequests: 32, 6, 8;
    /// For each HTTP port: the conversions of records to JSON.
    HttpConversions: cores + 2, cores, 1;
    /// For each HTTP port: the listings of all schemas.
    HttpSchemaListings: 2, 1, 1;
    /// The bytes of the responses of a port that does not use the node's pool.
    HttpResponseBytes: 64 * MIB, 64 * MIB, 0;
    /// The threads of `/metrics`, and those of `/health`.
    MonitoringThreads: 2, 2, 0;
    /// The searches for records.
    Searches: 3, 1, 1;
    /// The other queries of monitors. Each has a thread, which it keeps for as long as the disk hangs.
    MonitorQueries: 16, 8, 4;
    /// The verdicts that are being computed. Each holds the statistics of all nodes.
    Verdicts: 4, 2, 1;

    /// The running SQL queries.
    SqlQueries: 6, 2, 1;
    /// Those with `EMIT CHANGES`. They are fewer than the connections of one address, so that they cannot
    /// block other requests.
    SqlStreams: 6, 2, 1;
    /// The queries that wait for a client of the PostgreSQL port, as a cursor does. Each keeps its thread.
    SqlIdleQueries: 40, 10, 4;
    /// The samples of topics, as for `DESCRIBE`.
    SqlSamples: 4, 1, 0;
    /// The statements that are being parsed and bound.
    SqlPreparing: 2, 1, 0;
    /// The threads of prepared statements.
    SqlThreads: 64, 16, 4;
    /// The open transactions of SQL. This also bounds the node's transactional ids and producer ids.
    SqlTransactions: 64, 16, 0;
    /// The waits for fresh results. Each has at most one request to each other node.
    FreshWaits: 256, 64, 16;

    /// The threads that fill indexes. The owners of the topics take turns.
    IndexSteps: 4, 2, 0;
    /// The steps of an owner that run or wait for its quota. More partitions thus do not get more time.
    IndexTurns: usize::MAX, 2, 0;
    /// The threads that merge the files of indexes.
    IndexMerges: 2, 1, 0;
    /// The schemas that are being parsed or compared.
    SchemaParsers: 4, 4, 0;
    /// The remote segments that are being uploaded.
    Uploads: 4, 4, 0;
    /// The objects that are being checked before local retention deletes their records.
    ObjectChecks: 8, 8, 0;
    /// The operations on a store that is a directory, and so the threads that a hanging mount can block.
    StoreFileOperations: 16, 16, 0;

    /// For each other node: the connections for requests, and those for backups.
    PeerRequests: 8, 8, 0;
    /// For each other node: the connections for requests that wait for records, and must not delay others.
    PeerReads: 1024, 1024, 0;
    /// For each other node, so that one that stalls delays no other: the bytes of the records that are being
    /// read or sent to it. Clients cannot take the reserve, which fits the largest read of a pipeline.
    PeerTransitBytes: 16 * MIB, 4 * MIB, 8 * MIB;
}

// A user at its limit takes nothing of the reserve.
const _: () = {
    let mut row = 0;
    while row < FixedPool::ALL.len() {
        let PoolLimits { total, per_user, reserve } = FixedPool::ALL[row].limits(1);
        assert!(per_user >= 1 && per_user + reserve <= total);
        row += 1;
    }
};

// An idle client can keep these permits, so two users must leave one to a third.
const _: () = assert!(FixedPool::SqlQueries.outlasts_two_users());
const _: () = assert!(FixedPool::SqlStreams.outlasts_two_users());
const _: () = assert!(FixedPool::SqlThreads.outlasts_two_users());
const _: () = assert!(FixedPool::FreshWaits.outlasts_two_users());
// Lookups and commits share their connections with those waits.
const _: () =
    assert!(2 * FixedPool::FreshWaits.limits(1).total <= FixedPool::PeerReads.limits(1).total);
// The queries of a user do not block its other statements.
const QUERIES_PER_USER: usize =
    FixedPool::SqlQueries.limits(1).per_user + FixedPool::SqlStreams.limits(1).per_user;
const _: () = assert!(QUERIES_PER_USER < FixedPool::HttpSqlRequests.limits(1).per_user);
const _: () = assert!(
    QUERIES_PER_USER + FixedPool::SqlIdleQueries.limits(1).per_user
        < FixedPool::SqlThreads.limits(1).per_user
);
// An owner with a turn does not wait for its own steps.
const _: () =
    assert!(FixedPool::IndexTurns.limits(1).per_user <= FixedPool::IndexSteps.limits(1).per_user);

impl FixedPool {
    /// Creates a pool with the limits of this row.
    pub fn create(self) -> Pool {
        self.create_with_user_max(usize::MAX)
    }

    /// Like [`Self::create`], with a limit per user of at most `per_user_max`.
    pub fn create_with_user_max(self, per_user_max: usize) -> Pool {
        let limits = self.limits(cores());
        Pool::with_limits(PoolLimits { per_user: limits.per_user.min(per_user_max), ..limits })
    }

    const fn outlasts_two_users(self) -> bool {
        let PoolLimits { total, per_user, reserve } = self.limits(1);
        2 * per_user + reserve < total
    }
}
