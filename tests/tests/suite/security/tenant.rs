//! A hostile tenant takes all that it can get of everything, while another one writes 1,000 records a second.
//!
//! By default the limits are low, and the test ends once each has been reached. These variables turn it into
//! a measurement with the default limits, which adds pipelines of each tenant, and checks the rate:
//!
//! | variable | meaning |
//! | --- | --- |
//! | `VLTAVA_TEST_TENANT_SECONDS` | how long the attack lasts |
//! | `VLTAVA_TEST_OPTIMIZED_BINARY` | the absolute path of the binary, such as a release build |
//! | `VLTAVA_TEST_TENANT_MIB` | `memory.bytes` in MiB, the bound on `RssAnon`; 512 by default |
//! | `VLTAVA_TEST_TENANT_QUOTA` | a quota for the hostile tenant, such as `request_percentage=5` |

use std::io::Write as _;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use kafka_protocol::messages::FindCoordinatorRequest;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, RawClient, Tested, eventually, http, now_ms, process, requests,
};

use self::attacks::{ATTACKS, Attack, ORDERED, Tenant};
use self::http_attacks::HttpAttacks;
use super::floods::{AT_ONCE, watch_memory};
use super::permissions::{ALL, GROUP, Rules, TOPIC, TRANSACTIONAL_ID};
use super::{connect_as, new_user, set_config, text};
use crate::suite::{optimized_binary, vltava};

mod attacks;
mod http_attacks;
pub(super) mod pipelines;
mod postgres_attacks;
pub(super) mod shortage;

const RECORDS_PER_S: u32 = 1_000;
const MEMORY_MIB: u64 = 512;
/// How long the HTTP floods of a measurement last before others replace them.
const FLOOD_TIME: Duration = Duration::from_secs(2);
/// The pause of an attack after a rejection. How often a user may ask is a matter of quotas, not of limits.
const PAUSE: Duration = Duration::from_millis(100);
/// How long the short test waits until every limit is reached, and the hostile tenant for a response.
const DEADLINE: Duration = Duration::from_mins(2);
/// `ConfigResource.Type`.
const BROKER: i8 = 4;

const LOW_LIMITS: [(&str, &str); 7] = [
    ("group.share.max.share.sessions", "30"),
    ("max.incremental.fetch.session.cache.slots", "20"),
    ("user.max.config.bytes", "20000"),
    ("user.max.group.bytes", "200000"),
    ("user.max.partitions", "4"),
    ("user.max.share.sessions", "20"),
    ("user.max.transactional.ids", "20"),
];

pub(super) fn hostile_tenant_is_limited_while_another_is_served() -> Tested {
    let seconds =
        std::env::var("VLTAVA_TEST_TENANT_SECONDS").ok().map(|it| it.parse()).transpose()?;
    let duration = seconds.map(Duration::from_secs);
    let mib =
        std::env::var("VLTAVA_TEST_TENANT_MIB").map_or(Ok(MEMORY_MIB), |it| it.parse::<u64>())?;
    let mut broker = start(duration.is_some(), mib << 20)?;
    let (hostile, honest) = (new_tenant(&broker)?, new_tenant(&broker)?);
    if let Some(duration) = duration {
        return measure(&broker, &hostile, &honest, duration, mib << 20);
    }
    attack_within(&broker, mib << 20, || attack(&broker, &hostile, &honest, None))?;
    check_reports(&broker, &hostile.user)?;
    broker.kill9()?;
    broker.restart()?;
    check_after_restart(&broker, &hostile)
}

/// Prints the latencies of the honest tenant's writes and pipeline, alone and under attack.
fn measure(
    broker: &Broker,
    hostile: &Tenant,
    honest: &Tenant,
    duration: Duration,
    memory_bytes: u64,
) -> Tested {
    println!("the idle node's RssAnon is {} MiB", broker.process()?.own_bytes()? >> 20);
    pipelines::start(broker, hostile, honest)?;
    if let Ok(quota) = std::env::var("VLTAVA_TEST_TENANT_QUOTA") {
        let mut set = vltava();
        set.args(["quota", "set", "--user", &hostile.user, &quota]);
        process::succeed(set.env("VLTAVA_BOOTSTRAP", broker.bootstrap()), b"", DEADLINE)?;
    }
    let end = Instant::now() + duration / 10;
    let write = || write_steadily(broker, honest, || Instant::now() >= end);
    println!("writes alone: {}", pipelines::probe(broker, honest, "alone", write)?);
    println!("before the attack, RssAnon is {} MiB", broker.process()?.own_bytes()? >> 20);
    let writes = attack_within(broker, memory_bytes, || {
        let writes = pipelines::probe(broker, honest, "under attack", || {
            pipelines::feed_bombs(broker, duration)?;
            pipelines::beside_light_ones(broker, || attack(broker, hostile, honest, Some(duration)))
        })?;
        println!("the hostile pipeline is {}", Sql::at(broker.admin()).report("hostile")?["state"]);
        Ok(writes)
    })?;
    assert!(writes.per_s() >= 0.99 * f64::from(RECORDS_PER_S));
    Ok(())
}

/// Runs an attack, and checks the peak of the node's memory. The peak is printed even after an error.
fn attack_within(
    broker: &Broker,
    memory_bytes: u64,
    run: impl FnOnce() -> Tested<Written>,
) -> Tested<Written> {
    let (written, peak) = watch_memory(broker, || Ok(run()))?;
    println!("the node's RssAnon was at most {} MiB", peak >> 20);
    let written = written?;
    assert!(peak <= memory_bytes);
    Ok(written)
}

fn start(has_default_limits: bool, memory_bytes: u64) -> Tested<Broker> {
    let binary = optimized_binary();
    let mut options =
        BrokerOptions::new(&binary).secured().set("group.initial.rebalance.delay.ms", "0");
    let ports = ["--http", "127.0.0.1:0", "--registry", "127.0.0.1:0"];
    options = ports.into_iter().fold(options, BrokerOptions::argument);
    options = options.postgres().set("postgres.ssl.enable", "false");
    options = options.set("memory.bytes", &memory_bytes.to_string());
    if has_default_limits {
        // Each idle login is a file in this process, too.
        let files = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    } else {
        options = options.after_shell("ulimit -n 1024").set("offsets.topic.num.partitions", "2");
        options = options.set("transaction.state.log.num.partitions", "2");
        options = LOW_LIMITS.iter().fold(options, |options, (key, value)| options.set(key, value));
    }
    let broker = Broker::start(options)?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    for key_type in [0, 1] {
        let find = FindCoordinatorRequest::default().with_key(text("k")).with_key_type(key_type);
        eventually("there is a coordinator", || Ok(client.call(1, &find)?.error_code == 0))?;
    }
    Ok(broker)
}

/// A user with a topic, and all permissions on topics, groups and transactional ids.
fn new_tenant(broker: &Broker) -> Tested<Tenant> {
    let user = new_user(broker)?;
    let mut rules = Rules::of(broker, &user)?;
    for resource in [TOPIC, GROUP, TRANSACTIONAL_ID] {
        rules.allow(resource, ALL)?;
    }
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "tenant", 1, &[])?;
    Ok(Tenant { topic_id: requests::topic_id(&mut client, &topic)?, topic, user })
}

/// Runs all attacks at once: for `duration`, or until each was rejected. Returns what the honest tenant
/// wrote.
fn attack(
    broker: &Broker,
    hostile: &Tenant,
    honest: &Tenant,
    duration: Option<Duration>,
) -> Tested<Written> {
    // The checks of the HTTP ports read a record of the honest tenant.
    write_steadily(broker, honest, || true)?;
    let over_http = HttpAttacks::new(broker, hostile, honest)?;
    let clients = ATTACKS.iter().map(|_| connect_as(broker, &hostile.user));
    let clients = clients.collect::<Tested<Vec<_>>>()?;
    let rejected: Vec<_> = (0..=ATTACKS.len()).map(|_| AtomicBool::new(false)).collect();
    let is_over = AtomicBool::new(false);
    let begun = Instant::now();
    let has_ended = || is_over.load(Ordering::Relaxed);
    // On a slow machine, the first attacks could take the whole measurement.
    let head_start = duration.map_or(Duration::MAX, |duration| duration.min(DEADLINE) / 2);
    thread::scope(|scope| {
        let writer = scope.spawn(|| write_steadily(broker, honest, has_ended));
        let mut threads = vec![scope.spawn(|| {
            log_in_idly(broker, &hostile.user, &rejected[ATTACKS.len()], has_ended);
            Ok(())
        })];
        for (at, (attack, mut client)) in ATTACKS.iter().zip(clients).enumerate() {
            let rejected = &rejected;
            threads.push(scope.spawn(move || {
                eventually("the first attacks are rejected", || {
                    let mut earlier = rejected[..at.min(ORDERED)].iter();
                    let is_due = begun.elapsed() > head_start || has_ended();
                    Ok(is_due || earlier.all(|it| it.load(Ordering::Relaxed)))
                })?;
                repeat(attack, &mut client, hostile, &rejected[at], has_ended)
                    .inspect_err(|failed| println!("{} ended early: {failed:?}", attack.name))
            }));
        }
        let watch = || -> Tested {
            let on_postgres_port = postgres_attacks::reach_limits(broker, hostile, honest);
            if let Some(duration) = duration {
                flood(broker, &over_http, duration)?;
            } else {
                while !rejected.iter().all(|it| it.load(Ordering::Relaxed)) {
                    let is_late = begun.elapsed() > DEADLINE;
                    if is_late || threads.iter().any(thread::ScopedJoinHandle::is_finished) {
                        return Err(format!("not every attack was rejected: {rejected:?}").into());
                    }
                    log_in_as_administrator(broker)?;
                    thread::sleep(PAUSE);
                }
                over_http.reach_limits()?;
            }
            log_in_as_administrator(broker)?;
            let mut client = connect_as(broker, &honest.user)?;
            for attack in ATTACKS.iter().filter(|attack| attack.is_ordinary) {
                assert_eq!(attack.error_code(&mut client, honest, 0)?, 0, "{}", attack.name);
            }
            on_postgres_port
        };
        let watched = std::panic::catch_unwind(std::panic::AssertUnwindSafe(watch));
        is_over.store(true, Ordering::Relaxed);
        let written = writer.join().map_err(|_| "the writer has panicked")?;
        if let Ok(written) = &written {
            println!("writes under attack: {written}");
        }
        for thread in threads {
            thread.join().map_err(|_| "an attack has panicked")??;
        }
        watched.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        written
    })
}

/// Floods the ports for HTTP and TLS in rounds, and checks in each that others are served. It continues after
/// a failed round, so that the measurement is complete, and then returns the first failure.
fn flood(broker: &Broker, over_http: &HttpAttacks<'_>, duration: Duration) -> Tested {
    let begun = Instant::now();
    let mut slowest = Duration::ZERO;
    let mut round = 0_usize;
    let mut outcome: Tested = Ok(());
    let mut mib: Vec<u64> = Vec::new();
    let mut slowest_http = Duration::ZERO;
    while begun.elapsed() < duration {
        round += 1;
        let round_begun = Instant::now();
        let started = over_http.flood(round).and_then(|floods| {
            slowest_http = slowest_http.max(round_begun.elapsed());
            let handshakes = begin_handshakes(broker)?;
            slowest = slowest.max(log_in_as_administrator(broker)?);
            Ok((floods, handshakes))
        });
        thread::sleep(FLOOD_TIME);
        mib.push(broker.process()?.own_bytes()? >> 20);
        if let Err(failed) = started {
            println!("round {round} failed after {:.0?}: {failed:?}", begun.elapsed());
            outcome = outcome.and(Err(failed));
        }
    }
    println!(
        "starting the floods and serving the others over HTTP took at most {slowest_http:.1?}"
    );
    println!("RssAnon in MiB after each round: {mib:?}");
    println!("the administrator logged in and got /health in at most {slowest:.1?}");
    outcome
}

/// Opens connections that send most of a TLS record of 16 KiB, and never complete their handshake.
fn begin_handshakes(broker: &Broker) -> Tested<Vec<TcpStream>> {
    let mut record = vec![0x16_u8, 3, 1, 0x40, 0];
    record.resize(16_000, 0);
    let mut sockets = Vec::new();
    for _ in 0..AT_ONCE {
        let mut socket = TcpStream::connect(broker.listener("SASL_SSL")?)?;
        // The node may have evicted the connection.
        let _ = socket.write_all(&record);
        sockets.push(socket);
    }
    Ok(sockets)
}

fn repeat(
    attack: &Attack,
    client: &mut RawClient,
    tenant: &Tenant,
    is_rejected: &AtomicBool,
    has_ended: impl Fn() -> bool,
) -> Tested {
    client.stream().set_read_timeout(Some(DEADLINE))?;
    client.stream().set_write_timeout(Some(DEADLINE))?;
    let (mut granted, mut rejections) = (0, 0);
    while !has_ended() {
        match attack.error_code(client, tenant, granted + rejections)? {
            0 => granted += 1,
            code if code == attack.rejection => {
                rejections += 1;
                is_rejected.store(true, Ordering::Relaxed);
                thread::sleep(PAUSE * attack.pauses);
            }
            code => return Err(format!("{}: error {code}", attack.name).into()),
        }
    }
    println!("{}: {granted} granted, {rejections} refused", attack.name);
    Ok(())
}

/// Opens connections that log in and send nothing.
fn log_in_idly(
    broker: &Broker,
    user: &str,
    is_rejected: &AtomicBool,
    has_ended: impl Fn() -> bool,
) {
    let mut connections = Vec::new();
    while !has_ended() {
        if let Ok(connection) = connect_as(broker, user) {
            connections.push(connection);
        } else {
            is_rejected.store(true, Ordering::Relaxed);
            thread::sleep(PAUSE);
        }
    }
    println!("idle logins: {} granted", connections.len());
}

/// Logs in on the listener of the tenants, and asks for `/health`. Returns how long that took.
fn log_in_as_administrator(broker: &Broker) -> Tested<Duration> {
    let settings = std::fs::read_to_string(broker.client_settings())?;
    let password = settings.split("password=\"").nth(1).and_then(|rest| rest.split('"').next());
    let begun = Instant::now();
    let mut client = RawClient::connect(broker.listener("SASL_PLAINTEXT")?)?;
    client.log_in("admin", password.ok_or("no password in the settings")?)?;
    client.call(12, &requests::metadata_request(&[]))?;
    let health = http::request(broker.admin(), "GET /health", &[], "")?;
    // While new partitions have no leader yet, the response is 503.
    assert!([200, 503].contains(&health.status), "{health:?}");
    Ok(begun.elapsed())
}

/// The time from when each record was due until its acknowledgement, sorted.
struct Written {
    latencies: Vec<Duration>,
    took: Duration,
    /// The p99 of each tenth of the time, in their order.
    p99s: Vec<Duration>,
}

impl Written {
    fn new(mut latencies: Vec<Duration>, took: Duration) -> Self {
        let tenth = latencies.len().div_ceil(10);
        let p99 = |part: &mut [Duration]| *part.select_nth_unstable((part.len() - 1) * 99 / 100).1;
        let p99s = latencies.chunks_mut(tenth).map(p99).collect();
        latencies.sort_unstable();
        Self { latencies, took, p99s }
    }

    fn per_s(&self) -> f64 {
        self.latencies.len() as f64 / self.took.as_secs_f64()
    }
}

impl std::fmt::Display for Written {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let at = |percent: usize| self.latencies[(self.latencies.len() - 1) * percent / 100];
        let per_s = self.per_s();
        let p50 = at(50);
        let p99 = at(99);
        let max = at(100);
        write!(f, "{per_s:.0} records/s, p50 {p50:.1?}, p99 {p99:.1?}, max {max:.1?}; ")?;
        write!(f, "p99 over time {:.1?}", self.p99s)
    }
}

/// Writes records on a fixed schedule. Each request has those that are due, so a delay counts for each.
fn write_steadily(
    broker: &Broker,
    tenant: &Tenant,
    has_ended: impl Fn() -> bool,
) -> Tested<Written> {
    let mut client = connect_as(broker, &tenant.user)?;
    let begun = Instant::now();
    let mut latencies = Vec::new();
    let due = |record: usize| begun + Duration::from_secs(record as u64) / RECORDS_PER_S;
    while latencies.is_empty() || !has_ended() {
        let first = latencies.len();
        thread::sleep(due(first).saturating_duration_since(Instant::now()));
        let now = Instant::now();
        let count = (first..first + 500).take_while(|record| due(*record) <= now).count();
        let batch = RawBatch::of(count as i32, now_ms()).encode();
        assert_eq!(requests::produce(&mut client, &tenant.topic, batch)?.error_code, 0);
        latencies.extend((first..first + count).map(|record| due(record).elapsed()));
    }
    Ok(Written::new(latencies, begun.elapsed()))
}

/// Each limit that was reached is in the log and in the metrics, and the user has a finding.
fn check_reports(broker: &Broker, user: &str) -> Tested {
    let metrics = http::request(broker.admin(), "GET /metrics", &[], "")?.body;
    let settings = ATTACKS.iter().filter_map(|attack| attack.setting);
    for setting in settings.chain(["max.connections", "http.requests"]) {
        let series = format!("vltava_limit_refusals_total{{setting=\"{setting}\"}} ");
        let count = metrics.lines().find_map(|line| line.strip_prefix(&series));
        assert!(count.is_some_and(|count| count != "0"), "{series}{count:?}");
        let names_it = |line: &str| line.contains(user) && line.contains(&format!(" {setting}"));
        eventually(setting, || Ok(broker.stderr()?.lines().any(names_it)))?;
    }
    let ratio = format!("user_limit_ratio{{user=\"{user}\",setting=\"user.max.partitions\"}} 1");
    assert!(metrics.contains(&ratio), "{ratio}");
    eventually("the user has a finding", || {
        let overview =
            http::request(broker.admin(), "GET /console/api/overview?all=true", &[], "")?;
        Ok(overview.body.contains(&format!("The user `{user}` has reached ")))
    })
}

/// What is stored still counts, until the user gets higher limits.
fn check_after_restart(broker: &Broker, tenant: &Tenant) -> Tested {
    let mut client = connect_as(broker, &tenant.user)?;
    let user = &tenant.user;
    let stored = ["user.max.config.bytes", "user.max.partitions", "user.max.transactional.ids"];
    let attacks = ATTACKS
        .iter()
        .filter(|it| it.is_ordinary && it.setting.is_some_and(|it| stored.contains(&it)));
    eventually("all coordinators have loaded", || {
        let metrics = http::request(broker.admin(), "GET /metrics", &[], "")?.body;
        let ratio = |setting| format!("ratio{{user=\"{user}\",setting=\"{setting}\"}} ");
        let has_ids = metrics.contains(&format!("{}1", ratio("user.max.transactional.ids")));
        Ok(has_ids && metrics.contains(&ratio("user.max.group.bytes")))
    })?;
    for attack in attacks.clone() {
        assert_eq!(
            attack.error_code(&mut client, tenant, 1 << 30)?,
            attack.rejection,
            "{}",
            attack.name
        );
    }
    let overrides = stored.map(|key| format!("{user}:{}=100000", &key["user.max.".len()..]));
    let mut administrator = RawClient::connect(broker.bootstrap())?;
    let mut set =
        |value: &str| set_config(&mut administrator, (BROKER, ""), "user.max.overrides", value);
    assert_ne!(set("nonsense")?, 0);
    assert_eq!(set(&overrides.join(";"))?, 0);
    for attack in attacks {
        assert_eq!(attack.error_code(&mut client, tenant, 1 << 30)?, 0, "{}", attack.name);
    }
    Ok(())
}
