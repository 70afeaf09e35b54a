//! The rules against tables and against a plain loop.

use std::sync::Arc;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;

/// Rules for `ada`: a name that ends with `*` is a prefix, and one that starts with `!` is denied.
fn reading(names: &[&str]) -> AclRules {
    let mut rules = AclRules::default();
    for name in names {
        let (permission, name) =
            name.strip_prefix('!').map_or((Permission::Allow, *name), |it| (Permission::Deny, it));
        let prefix = name.strip_suffix('*').filter(|prefix| !prefix.is_empty());
        rules.insert(AclBinding {
            resource: ResourceType::Topic,
            pattern: if prefix.is_some() { PatternType::Prefixed } else { PatternType::Literal },
            name: prefix.unwrap_or(name).to_owned(),
            principal: "User:ada".to_owned(),
            host: WILDCARD.to_owned(),
            operation: Operation::Read,
            permission,
        });
    }
    rules
}

#[test]
fn prefix_is_allowed_exactly_if_all_its_names_are() {
    let all = ["*", "a*", "ab*", "abc*", "ab", "abc", "b*", "!a*", "!abc*", "!abc", "!a", "!*"];
    let ada = user("ada", "::1");
    for chosen in 0..1 << all.len() {
        let names: Vec<_> =
            (0..all.len()).filter(|at| chosen >> at & 1 == 1).map(|at| all[at]).collect();
        let rules = reading(&names);
        let allows = |verdict: Authorization<'_>| matches!(verdict, Authorization::Allowed(_));
        let each = |name| allows(rules.decide(&ada, Operation::Read, ResourceType::Topic, name));
        let whole = allows(rules.decide_prefix(&ada, Operation::Read, ResourceType::Topic, "ab"));
        assert_eq!(whole, ["ab", "abc", "abcd", "abx"].into_iter().all(each), "{names:?}");
    }
}

#[test]
fn subject_needs_a_rule_for_subjects_for_all_topics_or_for_its_topic() {
    for (names, subject, operation, expected) in [
        (&["subject:a*"][..], "ab", Operation::Read, true),
        (&["*"], "ab", Operation::Read, true),
        (&["s*", "ab"], "ab", Operation::Read, false),
        (&["t"], "t-key", Operation::Read, true),
        (&["t"], "t-value", Operation::Describe, false),
        (&["t", "!subject:t*"], "t-value", Operation::Read, false),
    ] {
        let rules = reading(names);
        let name = format!("{SUBJECT_PREFIX}{subject}");
        let verdict = rules.decide(&user("ada", "::1"), operation, ResourceType::Topic, &name);
        assert_eq!(matches!(verdict, Authorization::Allowed(_)), expected, "{names:?}");
    }
}

#[test]
fn secret_needs_a_rule_that_names_secrets() {
    for (names, expected) in [
        (&["secret:crm"][..], true),
        (&["secret:*"], true),
        (&["*", "s*", "crm", "secret:other"], false),
        (&["secret:*", "!secret:c*"], false),
    ] {
        assert_eq!(reading(names).allows_secret(&user("ada", "::1"), "crm"), expected, "{names:?}");
    }
}

fn user(name: &str, host: &str) -> Caller {
    Caller { principal: Principal::User(Arc::from(name)), host: host.parse().unwrap() }
}

fn rule(permission: Permission, principal: &str, operation: Operation, name: &str) -> AclBinding {
    let (name, pattern) = match name.strip_suffix("..") {
        Some(prefix) => (prefix, PatternType::Prefixed),
        None => (name, PatternType::Literal),
    };
    AclBinding {
        resource: ResourceType::Topic,
        pattern,
        name: name.to_owned(),
        principal: principal.to_owned(),
        host: WILDCARD.to_owned(),
        operation,
        permission,
    }
}

#[test]
fn acls_combine_as_in_kafka() {
    use Operation::{All, Describe, Read, Write};
    use Permission::{Allow, Deny};
    let caller = user("q", "10.0.0.1");
    for (rules, operation, expected) in [
        (vec![], Read, None),
        (vec![rule(Allow, "User:q", Read, "orders")], Read, Some(true)),
        (vec![rule(Allow, "User:q", Read, "orders")], Describe, Some(true)),
        (vec![rule(Allow, "User:q", Read, "orders")], Write, Some(false)),
        (vec![rule(Allow, "User:other", Read, "orders")], Read, Some(false)),
        (vec![rule(Allow, "User:*", All, "*")], Write, Some(true)),
        (vec![rule(Allow, "User:q", Read, "ord..")], Read, Some(true)),
        (vec![rule(Allow, "User:q", Read, "ordinary..")], Read, None),
        (
            vec![rule(Allow, "User:q", All, "orders"), rule(Deny, "User:*", Read, "o..")],
            Read,
            Some(false),
        ),
        // A deny implies nothing.
        (
            vec![rule(Allow, "User:q", Read, "orders"), rule(Deny, "User:q", Read, "*")],
            Describe,
            Some(true),
        ),
        (
            vec![rule(Allow, "User:q", Read, "orders"), rule(Deny, "User:q", Describe, "*")],
            Read,
            Some(true),
        ),
    ] {
        let mut acls = AclRules::default();
        rules.iter().cloned().for_each(|rule| acls.insert(rule));
        let verdict = match acls.decide(&caller, operation, ResourceType::Topic, "orders") {
            Authorization::NoRule => None,
            verdict => Some(matches!(verdict, Authorization::Allowed(_))),
        };
        assert_eq!(verdict, expected, "{operation:?} by {rules:?}");
        for rule in &rules {
            acls.remove(rule);
        }
        assert!(acls.by_pattern.values().all(|it| it.rules.is_empty() && it.lengths.is_empty()));
    }
}

#[test]
fn denying_one_topic_keeps_the_any_topic_permission() {
    use Operation::Write;
    use Permission::{Allow, Deny};
    for (rules, expected) in [
        (vec![], false),
        (vec![rule(Allow, "User:q", Write, "a")], true),
        (vec![rule(Allow, "User:q", Write, "a"), rule(Deny, "User:q", Write, "a")], false),
        (vec![rule(Allow, "User:q", Write, "*"), rule(Deny, "User:q", Write, "a")], true),
        (vec![rule(Allow, "User:q", Write, "ab.."), rule(Deny, "User:q", Write, "a..")], false),
        (vec![rule(Allow, "User:q", Write, "a.."), rule(Deny, "User:q", Write, "ab..")], true),
        (vec![rule(Allow, "User:q", Write, "a.."), rule(Deny, "User:*", Write, "*")], false),
    ] {
        let mut acls = AclRules::default();
        rules.iter().cloned().for_each(|rule| acls.insert(rule));
        let caller = user("q", "10.0.0.1");
        let any = acls.allows_any(&caller, Write, ResourceType::Topic);
        assert_eq!(any, expected, "{rules:?}");
    }
}

#[test]
fn rules_that_never_match_are_rejected() {
    let good = rule(Permission::Allow, "User:q", Operation::Read, "a");
    assert_eq!(good.clone().checked().as_ref(), Ok(&good));
    let mapped = AclBinding { host: "::ffff:127.0.0.1".into(), ..good.clone() };
    assert_eq!(mapped.checked().unwrap().host, "127.0.0.1");
    for bad in [
        AclBinding { principal: "user:q".into(), ..good.clone() },
        AclBinding { principal: "User:".into(), ..good.clone() },
        AclBinding { host: "10.0.0.0/33".into(), ..good.clone() },
        AclBinding { host: "10.0.0.0/+8".into(), ..good.clone() },
        AclBinding { host: "10.0.0.0/".into(), ..good.clone() },
        AclBinding { host: "::/129".into(), ..good.clone() },
        AclBinding { host: "::ffff:10.0.0.0/104".into(), ..good.clone() },
        AclBinding { host: "localhost".into(), ..good.clone() },
        AclBinding { name: String::new(), ..good.clone() },
        AclBinding { resource: ResourceType::Cluster, ..good.clone() },
        AclBinding { operation: Operation::ClusterAction, ..good.clone() },
    ] {
        assert!(bad.clone().checked().is_err(), "{bad:?}");
    }
}

/// Compares the indexed lookup with a linear search of all rules.
#[test]
fn index_agrees_with_a_linear_search() {
    let mut rng = ChaCha8Rng::seed_from_u64(7);
    let names = ["", "a", "ab", "abc", "b", "bc", "*", "å", "åb"];
    let operations = [Operation::All, Operation::Read, Operation::Write, Operation::Describe];
    for _ in 0..3_000 {
        let mut acls = AclRules::default();
        for _ in 0..rng.random_range(0..8) {
            let mut pick = |count| rng.random_range(0..count);
            let binding = AclBinding {
                resource: ResourceType::Topic,
                pattern: [PatternType::Literal, PatternType::Prefixed][pick(2)],
                name: names[1 + pick(names.len() - 1)].to_owned(),
                principal: ["User:a", "User:b", "User:*"][pick(3)].to_owned(),
                host: ["*", "10.0.0.1", "10.0.0.2", "10.0.0.0/31", "10.0.0.2/31"][pick(5)]
                    .to_owned(),
                operation: operations[pick(operations.len())],
                permission: [Permission::Deny, Permission::Allow][pick(2)],
            };
            acls.insert(binding);
        }
        for name in names {
            for operation in &operations[1..] {
                let fits = |it: &&AclBinding| match it.pattern {
                    PatternType::Literal => it.name == name || it.name == "*",
                    PatternType::Prefixed => name.starts_with(&it.name),
                };
                let of_caller = |it: &&AclBinding| {
                    ["User:a", "User:*"].contains(&&*it.principal)
                        && ["*", "10.0.0.1", "10.0.0.0/31"].contains(&&*it.host)
                };
                let rules: Vec<_> = acls.iter().filter(fits).collect();
                let own: Vec<_> = rules.iter().copied().filter(of_caller).collect();
                let is_denied = own.iter().any(|it| {
                    it.permission == Permission::Deny
                        && [*operation, Operation::All].contains(&it.operation)
                });
                let is_allowed = own.iter().any(|it| {
                    it.permission == Permission::Allow && it.operation.implies(*operation)
                });
                let caller = user("a", "10.0.0.1");
                match acls.decide(&caller, *operation, ResourceType::Topic, name) {
                    Authorization::NoRule => assert!(rules.is_empty()),
                    Authorization::Unmatched => {
                        assert!(!rules.is_empty() && !is_allowed && !is_denied);
                    }
                    Authorization::Denied(_) => assert!(is_denied),
                    Authorization::Allowed(_) => assert!(is_allowed && !is_denied),
                }
            }
        }
    }
}

/// The model writes addresses as binary digits, and a range as their prefix.
#[test]
fn range_matches_the_addresses_with_its_prefix() {
    let address = |digits: &str| match u128::from_str_radix(digits, 2).unwrap() {
        number if digits.len() == 32 => IpAddr::V4((number as u32).into()),
        number => IpAddr::V6(number.into()),
    };
    let mut rng = ChaCha8Rng::seed_from_u64(7);
    for _ in 0..500 {
        let digits = format!("{:0128b}", rng.random::<u128>());
        let (width, other_width) = if rng.random_bool(0.5) { (32_usize, 128) } else { (128, 32) };
        let base = &digits[..width];
        let bits = rng.random_range(0..=width);
        let prefix = &base[..bits];
        let host = format!("{}/{bits}", address(base));
        let binding =
            AclBinding { host, ..rule(Permission::Allow, "User:a", Operation::Read, "t") };
        let mut acls = AclRules::default();
        acls.insert(binding.clone().checked().unwrap());
        assert!(acls.contains(&binding), "it keeps its spelling");
        let allows = |host: IpAddr| {
            let caller = Caller { principal: Principal::User("a".into()), host };
            matches!(
                acls.decide(&caller, Operation::Read, ResourceType::Topic, "t"),
                Authorization::Allowed(_)
            )
        };
        for at in 0..width {
            let mut client = base.to_owned();
            client.replace_range(at..=at, if rng.random_bool(0.5) { "0" } else { "1" });
            let host = address(&client);
            let expected = client.starts_with(prefix);
            assert_eq!(allows(host), expected, "{binding}: {host}");
            if let IpAddr::V4(host) = host {
                assert_eq!(allows(host.to_ipv6_mapped().into()), expected, "{binding}: {host}");
            }
        }
        assert!(!allows(address(&digits[..other_width])), "{binding}");
        let next = prefix.rfind('0').map_or(String::new(), |at| format!("{}1", &prefix[..at]));
        let bounds = [prefix, next.as_str()].map(|it| address(&format!("{it:0<width$}")));
        assert_eq!(binding.addresses().unwrap().bounds(), bounds, "{binding}");
    }
}
