use std::task::Waker;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use tokio::runtime::Handle;
use tokio::time::{advance, sleep};
use vltava_metadata::quotas::Rate;
use vltava_port::log_access::quota::{Admission, TaskQuota, Usage};

use super::*;

const PRODUCE: QuotaKey = QuotaKey::ProducerByteRate;
const SECOND: Duration = Duration::from_secs(1);

/// A quota as user, client id and rate. `*` is the default, and an empty name is no part of the entity.
type Row<'a> = (&'a str, &'a str, f64);

fn node(rows: &[Row<'_>]) -> Arc<ClientQuotas> {
    let node = Arc::new(ClientQuotas::with_windows(Windows::new(11, 1), Windows::new(11, 1)));
    set(&node, PRODUCE, rows);
    node
}

fn set(node: &ClientQuotas, key: QuotaKey, rows: &[Row<'_>]) {
    let name = |name: &str| (!name.is_empty()).then(|| Name::of((name != "*").then_some(name)));
    let mut quotas = Quotas::default();
    for (user, client_id, rate) in rows {
        let entity = if key == QuotaKey::ConnectionCreationRate {
            QuotaEntity { ip: name(user), ..QuotaEntity::default() }
        } else {
            QuotaEntity { user: name(user), client_id: name(client_id), ip: None }
        };
        quotas.set(entity, [(key, Rate::new(*rate).unwrap())].into());
    }
    node.follow(&Arc::new(quotas));
}

fn produce(quota: &ClientQuota, bytes: f64) -> Duration {
    quota.charge(PRODUCE, bytes);
    quota.throttle(PRODUCE)
}

/// Clients of one user send as fast as they may. Some reconnect with a new id instead of waiting.
#[tokio::test(start_paused = true)]
async fn greedy_clients_get_their_rate_in_random_histories() {
    const RUN: Duration = Duration::from_mins(5);
    for seed in 0..40 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let rate = 1_000 + random.next_u64() % 1_000_000;
        let clients = 1 + random.next_u64() % 5;
        let total = ("ada", "", rate as f64);
        let node = node(&[total, ("ada", "*", rate as f64)][..=(seed % 2) as usize]);
        let start = Instant::now();
        let log = Arc::new(Mutex::new(Vec::new()));
        let mut running = tokio::task::JoinSet::new();
        for client in 0..clients {
            let node = node.clone();
            let log = log.clone();
            let mut random = ChaCha8Rng::seed_from_u64(random.next_u64());
            running.spawn(async move {
                let mut quota = ClientQuota::new(node.clone(), "ada", "first");
                loop {
                    quota.join(PRODUCE);
                    quota.wait().await;
                    if start.elapsed() >= RUN {
                        return;
                    }
                    let bytes = 1 + random.next_u64() % rate;
                    log.lock().push((start.elapsed().as_secs_f64(), client, bytes as f64));
                    produce(&quota, bytes as f64);
                    if client % 2 == 1 {
                        quota = ClientQuota::new(node.clone(), "ada", &bytes.to_string());
                    }
                }
            });
        }
        running.join_all().await;
        let log = log.lock();
        let rate = rate as f64;
        let clients = clients as f64;
        // In no interval more than the rate, the first window, and two requests of each client.
        let (mut excess, mut before) = (0.0_f64, 0.0);
        for (at, _, bytes) in log.iter() {
            excess = (excess - rate * (at - before)).max(0.0) + bytes;
            before = *at;
            assert!(excess <= rate * (1.0 + 2.0 * clients), "seed {seed} at {at}");
        }
        let sum: f64 = log.iter().map(|(_, _, bytes)| bytes).sum();
        let share = sum / (rate * RUN.as_secs_f64());
        assert!((0.99..1.03).contains(&share), "seed {seed}: {share}");
        for client in 0..clients as u64 {
            let own: f64 = log.iter().filter(|it| it.1 == client).map(|it| it.2).sum();
            assert!(own > sum / clients / 3.0, "seed {seed}: client {client} is starved");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn clients_share_a_bucket_if_they_agree_in_the_parts_of_its_entity() {
    // Whether the debt of ada's client `a` delays her client `b`, and bob's client `a`.
    for (user, client_id, expected) in [
        ("ada", "a", [false, false]),
        ("ada", "*", [false, false]),
        ("ada", "", [true, false]),
        ("*", "a", [false, false]),
        ("*", "*", [false, false]),
        ("*", "", [true, false]),
        ("", "a", [false, true]),
        ("", "*", [false, true]),
    ] {
        let node = node(&[(user, client_id, 100.0)]);
        assert_eq!(produce(&ClientQuota::new(node.clone(), "ada", "a"), 300.0), 2 * SECOND);
        let others = [("ada", "b"), ("bob", "a")];
        let delayed =
            others.map(|(user, id)| ClientQuota::new(node.clone(), user, id).join(PRODUCE));
        assert_eq!(delayed, expected, "{user} {client_id}");
    }
}

#[tokio::test(start_paused = true)]
async fn unused_quota_is_saved_up_to_all_windows() {
    let quota = ClientQuota::new(node(&[("ada", "", 100.0)]), "ada", "a");
    assert_eq!(produce(&quota, 100.0), Duration::ZERO);
    advance(100 * SECOND).await;
    assert_eq!(produce(&quota, 1_100.0), Duration::ZERO);
    assert_eq!(produce(&quota, 100.0), SECOND);
}

#[tokio::test(start_paused = true)]
async fn change_of_a_quota_shortens_a_wait_and_never_prolongs_it() {
    let node = node(&[("ada", "", 100.0)]);
    let quota = ClientQuota::new(node.clone(), "ada", "a");
    assert_eq!(produce(&quota, 1_700.0), 16 * SECOND);
    for (rows, seconds) in [(&[("ada", "", 400.0)][..], 4), (&[("ada", "", 1.0)], 4), (&[], 0)] {
        set(&node, PRODUCE, rows);
        assert_eq!(quota.remaining(), seconds * SECOND, "{rows:?}");
    }
    assert!(!node.is_on() && node.throttled().is_empty());
}

#[tokio::test(start_paused = true)]
async fn changing_client_ids_take_bounded_memory() {
    let node = node(&[("", "*", 100.0)]);
    let buckets = || node.table.lock().buckets.len();
    let send = |user, id: &str| produce(&ClientQuota::new(node.clone(), user, id), 200.0);
    let delays: Vec<_> = (0..5_000).map(|id| send("eve", &id.to_string())).collect();
    assert!(buckets() <= 2 * IDLE_BUCKETS_MAX + 1, "{}", buckets());
    assert!(delays[0] == SECOND && delays[4_999] > 1_000 * SECOND);
    assert_eq!(send("ada", "new"), SECOND, "other users still get their own buckets");
    advance(Duration::from_hours(24)).await;
    assert_eq!((send("eve", "new"), buckets()), (SECOND, 1));
    assert_eq!(shortened(&"é".repeat(16_000)).len(), NAME_BYTES_MAX + 2);
}

#[tokio::test(start_paused = true)]
async fn extreme_rates_and_amounts_do_not_overflow() {
    for key in [PRODUCE, QuotaKey::RequestPercentage, QuotaKey::ControllerMutationRate] {
        let node = node(&[]);
        let quota = ClientQuota::new(node.clone(), "ada", "a");
        for (rate, is_delayed) in [(f64::MIN_POSITIVE, true), (f64::MAX, false)] {
            set(&node, key, &[("*", "", rate)]);
            (0..20).for_each(|_| quota.charge(key, 1e9));
            assert_eq!(!quota.throttle(key).is_zero(), is_delayed);
            assert_eq!(quota.next_check().is_some(), is_delayed);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn processing_time_includes_blocking_work_and_its_wait_is_limited() {
    const KEY: QuotaKey = QuotaKey::RequestPercentage;
    let node = node(&[]);
    set(&node, KEY, &[("ada", "", 50.0)]);
    let quota = ClientQuota::new(node.clone(), "ada", "a");
    quota.charge_time(2 * SECOND);
    assert_eq!(quota.throttle(KEY), 3 * SECOND);
    let work = || std::thread::sleep(Duration::from_millis(5));
    quota.metered(async { crate::tasks::spawn_blocking(work).await.unwrap() }).await;
    assert!(quota.throttle(KEY) >= 3 * SECOND + Duration::from_millis(10));
    quota.charge_time(1_000 * SECOND);
    assert_eq!(quota.throttle(KEY), 11 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn connections_over_the_rate_of_an_address_wait_and_then_are_rejected() {
    let node = node(&[]);
    set(&node, QuotaKey::ConnectionCreationRate, &[("*", "", 2.0), ("10.0.0.2", "", 1_000.0)]);
    let admit = |address: &str| node.admit_address(address.parse().unwrap());
    assert!((0..22).all(|_| admit("10.0.0.1") == Some(Duration::ZERO)));
    let over = [(); 4].map(|()| admit("::ffff:10.0.0.1"));
    assert_eq!(over, [Some(SECOND / 2), Some(SECOND), None, None]);
    assert!((0..100).all(|_| admit("10.0.0.2") == Some(Duration::ZERO)));
    assert_eq!(admit("10.0.0.3"), Some(Duration::ZERO));
    advance(SECOND + SECOND / 2).await;
    assert_eq!(admit("10.0.0.1"), Some(Duration::ZERO), "rejected connections are not charged");
}

#[tokio::test(start_paused = true)]
async fn node_accepts_connections_at_its_rate() {
    let node = node(&[]);
    let start = Instant::now();
    node.limit_connections(10);
    for _ in 0..110 + 50 {
        sleep(node.admit_connection()).await;
    }
    assert_eq!(start.elapsed().as_secs(), 5);
    node.limit_connections(i32::MAX);
    assert_eq!(node.admit_connection(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn statistics_count_overlapping_delays_once_and_expire() {
    let node = node(&[("ada", "", 100.0)]);
    let quota = ClientQuota::new(node.clone(), "ada", "a");
    assert!(produce(&quota, 100.0).is_zero() && node.throttled().is_empty());
    assert_eq!([produce(&quota, 100.0), produce(&quota, 100.0)], [SECOND, 2 * SECOND]);
    advance(5 * SECOND).await;
    assert_eq!(produce(&quota, 400.0), SECOND);
    advance(5 * SECOND).await;
    let (_, _, Throttled { times, since, delayed, .. }) = node.throttled().remove(0);
    assert_eq!((times, since, delayed), (3, 10 * SECOND, 3 * SECOND));
    assert_eq!(node.totals(PRODUCE), (3, 4 * SECOND));
    advance(Duration::from_mins(1)).await;
    assert_eq!(node.throttled(), []);
}

#[tokio::test(start_paused = true)]
async fn default_client_id_is_shared_between_users_except_over_http() {
    let node = node(&[("", "*", 100.0)]);
    let send = |user, id| produce(&ClientQuota::new(node.clone(), user, id), 200.0);
    assert_eq!([send("eve", "a"), send("ada", "a")], [SECOND, 3 * SECOND]);
    assert_eq!([send("eve", HTTP_CLIENT_ID), send("ada", HTTP_CLIENT_ID)], [SECOND, SECOND]);
}

#[tokio::test(start_paused = true)]
async fn client_that_has_left_is_not_reported_with_a_quota_that_it_no_longer_has() {
    for raised in [&[("*", "", 900.0)][..], &[("*", "", 100.0), ("ada", "", 900.0)]] {
        let node = node(&[("*", "", 100.0)]);
        produce(&ClientQuota::new(node.clone(), "ada", "a"), 1e6);
        assert_eq!(node.throttled().len(), 1);
        set(&node, PRODUCE, raised);
        assert_eq!(node.throttled(), []);
    }
}

#[tokio::test(start_paused = true)]
async fn tasks_of_one_owner_take_turns_within_each_quota() {
    // Each turn uses two seconds of the quota.
    for (key, usage) in [
        (PRODUCE, Usage { written_bytes: 100, ..Usage::default() }),
        (QuotaKey::ConsumerByteRate, Usage { read_bytes: 100, ..Usage::default() }),
        (QuotaKey::RequestPercentage, Usage { cpu_time: SECOND, ..Usage::default() }),
    ] {
        let node = node(&[]);
        set(&node, key, &[("ada", "", 50.0)]);
        let task = |user: &str| PipelineQuota::new(&node, user, Handle::current());
        let mut tasks: Vec<_> = (0..20).map(|_| (task("ada"), 0_u32)).collect();
        for _ in 0..1000 {
            for (quota, turns) in &mut tasks {
                while quota.admit(Waker::noop()) != Admission::Waiting {
                    quota.charge(usage);
                    *turns += 1;
                    assert!(*turns <= 4, "{key:?}");
                }
            }
            // A task that ends while it waits does not block the queue.
            let mut ending = task("ada");
            ending.admit(Waker::noop());
            sleep(SECOND / 10).await;
            if tasks.iter().all(|(_, turns)| *turns >= 2) {
                break;
            }
        }
        assert_eq!(task("bob").admit(Waker::noop()), Admission::Unlimited);
        let seconds = node.now().as_secs();
        assert!((77..=81).contains(&seconds), "{key:?}: two turns for each took {seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn downloads_get_the_rate_of_all_clients_of_their_user() {
    let node = node(&[]);
    let key = QuotaKey::ConsumerByteRate;
    set(&node, key, &[("*", "", 100.0), ("ada", "backfill", 400.0), ("eve", "*", 100.0)]);
    let admitted = |bytes| ["ada", "bob", "eve"].map(|user| node.charge_download(user, bytes));
    assert_eq!(admitted(900), [false, false, true]);
    assert!(!ClientQuota::new(node.clone(), "bob", "a").is_in_debt(key));
    advance(SECOND).await;
    assert_eq!(admitted(0), [true, false, true]);
}
