//! ACLs, quotas and users in the model: the requests for them, their rules, and their tests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::RngExt;
use tokio::time::sleep;
use vltava_client::ClientError;
use vltava_client::acls::Acl;
use vltava_client::quotas::QuotaEntity as Entity;
use vltava_protocol::ErrorCode;

use super::checker::require;
use super::environment::{Client, rejected, world};
use super::history::pick;
use super::world::Side::{Source, Target};
use super::world::{Side, World};
use super::{Mirror, Pause, original, pause, seeds, simulate, wait};

type ClientResult<T> = Result<T, ClientError>;
type QuotaKey = (Entity, String);

const BOTH: [&str; 2] = ["--acls", "--quotas"];
const USERS: [&str; 2] = ["ada", "bob"];
/// Kafka's codes.
const ALL: i8 = 2;
const READ: i8 = 3;
const WRITE: i8 = 4;
const DESCRIBE: i8 = 8;
const DENY: i8 = 2;
const ALLOW: i8 = 3;
/// The target rejects rules and quotas for this user.
const INVALID: &str = "eve";

#[derive(Default, Debug)]
pub(super) struct Permissions {
    acls: BTreeSet<Acl>,
    quotas: BTreeMap<QuotaKey, f64>,
    users: Vec<String>,
    /// Whether the mirror's user lacks the permission to read them, and to change them.
    is_hidden: bool,
    is_read_only: bool,
    /// Whether the cluster is a Kafka before 4.4.
    ignores_ranges: bool,
    /// The rules that the mirror has read last.
    seen: BTreeSet<Acl>,
    /// What the mirror has created.
    own_acls: BTreeSet<Acl>,
    own_quotas: BTreeSet<QuotaKey>,
}

/// A rule for topics. A name that ends with `*` is a prefix.
fn rule(permission: i8, user: &str, operation: i8, name: &str, host: &str) -> Acl {
    let prefix = name.strip_suffix('*').filter(|prefix| !prefix.is_empty());
    Acl {
        resource: 2,
        pattern: if prefix.is_some() { 4 } else { 3 },
        name: prefix.unwrap_or(name).to_owned(),
        principal: format!("User:{user}"),
        host: host.to_owned(),
        operation,
        permission,
    }
}

fn quota(user: &str) -> QuotaKey {
    ([("user".to_owned(), Some(user.to_owned()))].into(), "producer_byte_rate".to_owned())
}

/// All requests that these rules allow. Every host matches.
fn allowed<'a>(rules: impl Iterator<Item = &'a Acl>) -> BTreeSet<String> {
    let rules: Vec<_> = rules.collect();
    let mut requests = BTreeSet::new();
    for user in [USERS[0], USERS[1], INVALID] {
        for (operation, topic) in
            [READ, WRITE, DESCRIBE].into_iter().flat_map(|it| ["a", "ab", "b"].map(|t| (it, t)))
        {
            let matching = rules.iter().filter(|rule| {
                let is_implied = rule.permission == ALLOW && operation == DESCRIBE;
                (rule.operation == operation || rule.operation == ALL || is_implied)
                    && [format!("User:{user}"), "User:*".to_owned()].contains(&rule.principal)
                    && (rule.name == topic
                        || rule.name == "*"
                        || rule.pattern == 4 && topic.starts_with(&rule.name))
            });
            if matching.map(|rule| rule.permission).min() == Some(ALLOW) {
                requests.insert(format!("{user} {operation} {topic}"));
            }
        }
    }
    requests
}

/// Applies one change of the mirror. It must not allow what the source did not when it was read.
fn change_acls(world: &mut World, change: impl FnOnce(&mut Permissions)) {
    let by_copies = |it: &Permissions| {
        allowed(it.acls.iter().filter(|rule| rule.permission == DENY || it.own_acls.contains(rule)))
    };
    let before = by_copies(&world.target.permissions);
    change(&mut world.target.permissions);
    let new = &by_copies(&world.target.permissions) - &before;
    let widened = &new - &allowed(world.source.permissions.seen.iter());
    require(world, widened.is_empty(), &format!("permissions are widened: {widened:?}"));
}

impl Client {
    async fn read<T>(&self, read: impl FnOnce(&mut Permissions) -> T) -> ClientResult<T> {
        self.request(|world, side| match &mut world.cluster(side).permissions {
            permissions if permissions.is_hidden => {
                Err(rejected(ErrorCode::ClusterAuthorizationFailed))
            }
            permissions => Ok(read(permissions)),
        })
        .await
    }

    async fn change<I: std::fmt::Debug, T>(
        &self,
        items: &[I],
        change: impl Fn(&mut World, &I) -> ClientResult<T>,
    ) -> ClientResult<Vec<ClientResult<T>>> {
        self.request(|world, side| {
            assert_eq!(side, Target);
            let each = |item| {
                if world.target.permissions.is_read_only {
                    return Err(rejected(ErrorCode::ClusterAuthorizationFailed));
                }
                world.note(&format!("mirror changes {item:?}"));
                change(world, item)
            };
            Ok(items.iter().map(each).collect())
        })
        .await
    }

    pub(crate) async fn acls(&mut self) -> ClientResult<Vec<Acl>> {
        self.read(|permissions| {
            permissions.seen.clone_from(&permissions.acls);
            permissions.acls.iter().cloned().collect()
        })
        .await
    }

    pub(crate) async fn knows_address_ranges(&mut self) -> ClientResult<bool> {
        self.read(|permissions| !permissions.ignores_ranges).await
    }

    pub(crate) async fn create_acls(
        &mut self,
        rules: &[Acl],
    ) -> ClientResult<Vec<ClientResult<()>>> {
        self.change(rules, |world, rule| {
            if rule.principal.ends_with(INVALID) {
                return Err(rejected(ErrorCode::InvalidRequest));
            }
            change_acls(world, |permissions| {
                if permissions.acls.insert(rule.clone()) {
                    permissions.own_acls.insert(rule.clone());
                }
            });
            Ok(())
        })
        .await
    }

    pub(crate) async fn delete_acls(
        &mut self,
        rules: &[Acl],
    ) -> ClientResult<Vec<ClientResult<Vec<Acl>>>> {
        self.change(rules, |world, rule| {
            let Permissions { acls, own_acls, .. } = &world.target.permissions;
            let is_foreign = acls.contains(rule) && !own_acls.contains(rule);
            require(world, !is_foreign, "a rule of the target is removed");
            change_acls(world, |permissions| {
                permissions.acls.remove(rule);
                permissions.own_acls.remove(rule);
            });
            Ok(vec![rule.clone()])
        })
        .await
    }

    pub(crate) async fn quotas(&mut self) -> ClientResult<BTreeMap<Entity, BTreeMap<String, f64>>> {
        // The model has one key.
        let quota = |((entity, key), value): (&QuotaKey, &f64)| {
            (entity.clone(), [(key.clone(), *value)].into())
        };
        self.read(|permissions| permissions.quotas.iter().map(quota).collect()).await
    }

    pub(crate) async fn alter_quotas(
        &mut self,
        entity: &Entity,
        values: &[(String, Option<f64>)],
        _: bool,
    ) -> ClientResult<()> {
        let results = self.change(values, |world, (key, value)| {
            if *entity == quota(INVALID).0 {
                return Err(rejected(ErrorCode::InvalidRequest));
            }
            let key = (entity.clone(), key.clone());
            let permissions = &mut world.target.permissions;
            let old = permissions.quotas.remove(&key);
            let is_foreign = permissions.own_quotas.insert(key.clone()) && old.is_some();
            permissions.quotas.extend(value.map(|value| (key, value)));
            require(world, !is_foreign, "a quota of the target is changed");
            Ok(())
        });
        results.await?.into_iter().collect()
    }

    pub(crate) async fn user_names(&mut self) -> ClientResult<Vec<String>> {
        self.read(|permissions| permissions.users.clone()).await
    }
}

fn permissions<T>(side: Side, act: impl FnOnce(&mut Permissions) -> T) -> T {
    world(|world| act(&mut world.cluster(side).permissions))
}

/// Whether the mirror cannot copy a rule.
fn is_invalid(rule: &Acl) -> bool {
    rule.host != "*" || rule.principal.ends_with(INVALID)
}

/// An administrator of the source changes something, or one of the target sets a quota.
fn act(world: &mut World, has_invalid: bool) {
    let user = pick(world, &[USERS[0], USERS[1], if has_invalid { INVALID } else { "*" }, "*"]);
    let host = if has_invalid && world.rng.random_bool(0.15) { "a.example" } else { "*" };
    let (operation, name) =
        (pick(world, &[ALL, READ, WRITE, DESCRIBE]), pick(world, &["a", "ab", "b", "a*", "*"]));
    let new = rule(pick(world, &[ALLOW, ALLOW, DENY]), user, operation, name, host);
    let choice = world.rng.random_range(0..20);
    let value = f64::from(world.rng.random_range(1..4));
    let at = world.rng.random_range(0..8);
    world.note(&format!("change {choice}: {new:?}, rule {at}, value {value}"));
    let (source, target) = (&mut world.source.permissions, &mut world.target.permissions);
    match choice {
        0..8 => _ = source.acls.insert(new),
        8..14 => _ = source.acls.iter().nth(at).cloned().map(|old| source.acls.remove(&old)),
        14..17 => _ = source.quotas.insert(quota(user), value),
        17..19 => _ = source.quotas.remove(&quota(user)),
        // The mirror could not respect a change between its read and its own change.
        _ => _ = target.quotas.entry(quota("carl")).and_modify(|it| *it += 1.0),
    }
}

/// The target must have its own rules and quotas, and besides them exactly those of the source.
fn check_equal(own: &BTreeSet<Acl>) {
    world(|world| {
        let (source, target) = (&world.source.permissions, &world.target.permissions);
        assert_eq!(target.acls, &source.acls | own);
        let mut quotas = source.quotas.clone();
        quotas.insert(quota("carl"), target.quotas[&quota("carl")]);
        assert_eq!(target.quotas, quotas);
    });
}

async fn history() {
    original(1, &[], "a");
    let own =
        BTreeSet::from([rule(ALLOW, "ada", READ, "a", "*"), rule(DENY, "bob", ALL, "b", "*")]);
    let has_invalid = world(|world| {
        world.create(Source, "u", 1, &[]);
        world.target.permissions.acls.clone_from(&own);
        world.target.permissions.quotas.insert(quota("carl"), 10.0);
        world.source.permissions.quotas.insert(quota("carl"), 5.0);
        world.rng.random_bool(0.5)
    });
    // The copy of `t` is never deleted, so the ledger must survive.
    Mirror::once(&[], Ok(())).await;
    let mut mirror = Mirror::start(&BOTH);
    for _ in 0..60 {
        match world(|world| world.rng.random_range(0..20)) {
            0..3 => {
                world(World::interrupt);
                mirror = Mirror::start(&BOTH);
            }
            3 => pause(&mut mirror, Pause::Freeze, |world| world.skipped_ms += 25_000).await,
            4..6 => world(|world| world.failure_rate = pick(world, &[0.0, 0.0, 0.02, 0.1])),
            6 => world(|world| world.target.permissions.is_read_only = world.rng.random_bool(0.3)),
            7 => world(|world| world.source.permissions.is_hidden = world.rng.random_bool(0.3)),
            8 => world(|world| world.delete(Target, "u")),
            9 => {
                wait(12).await;
                if !mirror.has_ended() && world(|world| world.is_in_sync()) {
                    check_equal(&own);
                }
            }
            _ => world(|world| (0..3).for_each(|_| act(world, has_invalid))),
        }
        // Short pauses hit the mirror between two requests.
        let ms = world(|world| {
            let longest = pick(world, &[40, 600, 3_000]);
            world.rng.random_range(0..longest)
        });
        sleep(Duration::from_millis(ms)).await;
    }
    world(|world| {
        world.failure_rate = 0.0;
        world.source.permissions.is_hidden = false;
        world.target.permissions.is_read_only = false;
    });
    mirror = Mirror::start(&BOTH);
    wait(10).await;
    world(|world| {
        let denies = own.iter().filter(|rule| rule.permission == DENY);
        let copies = allowed(world.target.permissions.own_acls.iter().chain(denies));
        let widened = &copies - &allowed(world.source.permissions.acls.iter());
        assert!(widened.is_empty(), "{widened:?}");
        world.source.permissions.acls.retain(|rule| !is_invalid(rule));
        world.source.permissions.quotas.remove(&quota(INVALID));
    });
    wait(10).await;
    mirror.expect("in sync");
    check_equal(&own);
}

#[test]
fn random_changes_of_acls_and_quotas_are_copied_and_widen_no_permission() {
    (0..seeds() * 3).for_each(|seed| simulate(seed, history));
}

#[test]
fn rejected_deny_is_reported_and_holds_back_only_the_allows_that_it_may_restrict() {
    simulate(0, async || {
        original(1, &[], "a");
        let others = [
            rule(ALLOW, "bob", READ, "t", "*"),
            rule(ALLOW, "ada", WRITE, "t", "*"),
            rule(ALLOW, "ada", READ, "u", "*"),
        ];
        let deny = rule(DENY, "ada", READ, "t", "a.example");
        permissions(Source, |it| {
            it.acls.extend(others.clone());
            it.acls.extend([deny, rule(ALLOW, "*", ALL, "t*", "*")]);
        });
        let mirror = Mirror::start(&["--acls"]);
        wait(5).await;
        mirror.expect("[Deny User:ada Read on Topic t from a.example] is not copied: invalid host");
        mirror.expect("[Allow User:* All on Topic t*] is not copied: it may allow too much");
        assert_eq!(permissions(Target, |it| it.acls.clone()), others.into());
        drop(mirror);
        Mirror::once(&["--acls"], Err("invalid host")).await;
    });
}

#[test]
fn ranges_are_copied_only_if_both_clusters_evaluate_them() {
    simulate(0, async || {
        original(1, &[], "a");
        let rules = [
            rule(ALLOW, "ada", READ, "t", "*"),
            rule(DENY, "ada", READ, "t", "10.0.0.0/8"),
            rule(ALLOW, "bob", READ, "t", "fd00::/8"),
        ];
        permissions(Source, |it| it.acls.extend(rules.clone()));
        for side in [Source, Target] {
            permissions(side, |it| it.ignores_ranges = true);
            Mirror::once(&["--acls"], Err("ignores address ranges")).await;
            assert!(permissions(Target, |it| it.acls.is_empty()));
            permissions(side, |it| it.ignores_ranges = false);
        }
        Mirror::once(&["--acls"], Ok(())).await;
        assert_eq!(permissions(Target, |it| it.acls.clone()), rules.into());
    });
}

#[test]
fn allows_are_copied_for_selected_topics_and_denies_for_all() {
    simulate(0, async || {
        original(1, &[], "a");
        let allow = |name| rule(ALLOW, "ada", READ, name, "*");
        let copied = [allow("t"), allow("t*"), allow("*"), rule(DENY, "ada", READ, "u", "*")];
        let left_out = [allow("u"), allow("tu*"), allow("__audit"), allow("secret:t")];
        permissions(Source, |it| it.acls.extend(copied.iter().chain(&left_out).cloned()));
        Mirror::once(&["--acls", "--topics=t"], Ok(())).await;
        assert_eq!(permissions(Target, |it| it.acls.clone()), copied.into());
        let status = world(|world| world.status.join("\n"));
        assert!(status.contains("left out 4 ACLs for topics that are not selected"), "{status}");
        // A mirror of other topics does not remove them.
        Mirror::once(&["--acls"], Ok(())).await;
        Mirror::once(&["--acls", "--topics=t"], Ok(())).await;
        assert_eq!(permissions(Target, |it| it.acls.len()), 6);
    });
}

#[test]
fn copies_are_removed_after_a_restart_although_their_topic_was_deleted() {
    simulate(0, async || {
        original(1, &[], "a");
        // More than two pages of the ledger.
        let rules = (0..330).map(|user| rule(DENY, &user.to_string(), READ, "t", "*"));
        permissions(Source, |it| it.acls.extend(rules));
        let mirror = Mirror::start(&["--acls"]);
        wait(5).await;
        world(|world| world.delete(Target, "t"));
        wait(15).await;
        mirror.expect(
            "in sync  partitions 1  records behind 0  groups 0  waiting 0  switched 0  acls 330",
        );
        drop(mirror);
        permissions(Source, |it| it.acls.clear());
        Mirror::once(&["--acls"], Ok(())).await;
        assert_eq!(permissions(Target, |it| it.acls.len()), 0);
    });
}

#[test]
fn ledger_that_other_users_can_change_removes_only_what_this_run_has_seen() {
    simulate(0, async || {
        original(1, &[], "a");
        let any_group = Acl { resource: 3, ..rule(ALLOW, "bob", READ, "*", "*") };
        let [old, new] = USERS.map(|user| rule(DENY, user, READ, "t", "*"));
        permissions(Source, |it| it.acls.extend([any_group, old.clone(), new.clone()]));
        Mirror::once(&["--acls"], Ok(())).await;
        permissions(Source, |it| it.acls.remove(&old));
        let mirror = Mirror::start(&["--acls"]);
        wait(5).await;
        permissions(Source, |it| it.acls.remove(&new));
        wait(5).await;
        let is_outbound = world(|world| world.is_outbound);
        mirror.expect(if is_outbound { "ada Read on Topic t] is recorded" } else { "in sync" });
        let has = permissions(Target, |it| [&old, &new].map(|rule| it.acls.contains(rule)));
        assert_eq!(has, [is_outbound, false]);
        drop(mirror);
        Mirror::once(&["--acls"], Ok(())).await;
    });
}

#[test]
fn missing_permission_is_named_and_changes_nothing() {
    simulate(0, async || {
        original(1, &[], "a");
        permissions(Source, |it| it.acls.insert(rule(ALLOW, "ada", READ, "t", "*")));
        permissions(Source, |it| it.quotas.insert(quota("ada"), 1.0));
        permissions(Target, |it| it.is_read_only = true);
        Mirror::once(&["--acls"], Err("needs alter on that cluster")).await;
        Mirror::once(&["--quotas"], Err("needs alter-configs on that cluster")).await;
        permissions(Target, |it| it.is_read_only = false);
        Mirror::once(&BOTH, Ok(())).await;
        permissions(Source, |it| it.is_hidden = true);
        Mirror::once(&BOTH, Err("cannot read the ACLs of source")).await;
        assert_eq!(permissions(Target, |it| (it.acls.len(), it.quotas.len())), (1, 1));
        Mirror::once(&[], Ok(())).await;
    });
}

#[test]
fn users_without_a_password_in_the_target_are_listed() {
    simulate(0, async || {
        original(1, &[], "a");
        let named = ["ada", "dan", "CN=app", "*"].map(|user| rule(ALLOW, user, READ, "t", "*"));
        permissions(Source, |it| {
            it.acls.extend(named);
            it.users = ["bob", "ada", "carl"].map(str::to_owned).into();
        });
        permissions(Target, |it| it.users.push("carl".to_owned()));
        Mirror::once(&["--acls"], Ok(())).await;
        assert_eq!(
            world(|world| world.status[1..].to_vec()),
            [
                "users that need a password in target: ada, bob",
                "users that need a password in target, unless they log in with a certificate or a token: dan"
            ]
        );
    });
}
