use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tempfile::TempDir;

use super::*;

const DAY_MS: i64 = 86_400_000;
const START: Timestamp = Timestamp(1_800_000_000_000);

/// A directory with an authority, and a node with its own data directory.
fn node() -> (TempDir, IssuedCertificate) {
    let root = tempfile::tempdir().unwrap();
    Authority::create(root.path(), START).unwrap();
    let issued = IssuedCertificate::new(root.path(), &root.path().join("data"));
    (root, issued)
}

fn named(name: &str) -> Vec<String> {
    vec![name.to_owned()]
}

fn copy(from: &Path, to: &Path, name: &str) {
    write_file(&to.join(name), PRIVATE, &std::fs::read(from.join(name)).unwrap()).unwrap();
}

#[test]
fn certificate_is_issued_again_only_for_a_reason() {
    let (root, issued) = node();
    for (name, day, is_new) in [
        ("a.example", 0, true),
        ("a.example", 240, false),
        ("a.example", 245, true),
        ("10.0.0.1", 245, true),
        ("10.0.0.1", 246, false),
        // The clock was ahead.
        ("10.0.0.1", 100, true),
    ] {
        let before = issued.text();
        issued.refresh(&named(name), Timestamp(START.0 + day * DAY_MS)).unwrap();
        assert_eq!(issued.text() != before, is_new, "{name} on day {day}");
    }
    assert!(!root.path().join(FILE).exists(), "the directory of the authority is only read");
    write_file(issued.path(), PRIVATE, b"my own").unwrap();
    issued.refresh(&named("b.example"), START).unwrap();
    assert_eq!(issued.text(), "my own");
}

#[test]
fn files_that_do_not_fit_never_replace_the_certificate() {
    let ((root, issued), (other, _)) = (node(), node());
    let refresh = |name| issued.refresh(&named(name), START).map_err(|error| error.to_string());
    refresh("a.example").unwrap();
    let before = issued.text();
    copy(other.path(), root.path(), KEY);
    assert!(
        refresh("b.example").unwrap_err().contains("is not the key of a certificate authority")
    );
    std::fs::remove_file(root.path().join(KEY)).unwrap();
    Authority::create(root.path(), START).unwrap();
    refresh("b.example").unwrap();
    assert!(!root.path().join(KEY).exists(), "the key may be kept elsewhere");
    copy(other.path(), root.path(), CERTIFICATES);
    assert!(refresh("a.example").unwrap_err().contains("is needed to issue it again"));
    assert_eq!(issued.text(), before);
    copy(other.path(), root.path(), KEY);
    refresh("a.example").unwrap();
    assert!(issued.is_usable(START) && issued.text() != before);
}

#[test]
fn certificate_of_a_client_is_not_valid_for_a_broker() {
    let (root, _) = node();
    let pem = Authority::open(root.path()).unwrap().issue_for_client("ada", 30, START).unwrap();
    let trusted = authority::trusted(root.path()).unwrap();
    assert!(!is_valid(&authority::certificates(&pem), &trusted, START));
}

/// The operator follows the procedure, but the files reach the nodes and a client one by one, at any time.
#[test]
fn client_accepts_every_node_at_every_moment_of_a_change() {
    for seed in 0..3 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let (source, _) = node();
        let nodes = [node(), node(), node()];
        let client = tempfile::tempdir().unwrap();
        let mut now = START;
        let mut targets = vec![(client.path(), CERTIFICATES)];
        targets.extend(
            nodes.iter().flat_map(|(dir, _)| [KEY, CERTIFICATES].map(|it| (dir.path(), it))),
        );
        for (dir, name) in &targets {
            copy(source.path(), dir, name);
        }
        for step in 0..6 {
            let authority = Authority::open(source.path()).unwrap();
            let before = authority::trusted(source.path()).unwrap();
            for (_, issued) in &nodes {
                issued.refresh(&named("a.example"), now).unwrap();
            }
            let is_adding = step % 2 == 0;
            if is_adding { authority.add_successor(now).map(drop) } else { authority.retire() }
                .unwrap();
            let mut pending = targets.clone();
            while !pending.is_empty() {
                let (dir, name) = pending.swap_remove(random.random_range(0..pending.len()));
                copy(source.path(), dir, name);
                now.0 += random.random_range(0..20 * DAY_MS);
                let trusted = authority::trusted(client.path()).unwrap();
                for (_, issued) in &nodes {
                    issued.report(issued.refresh(&named("a.example"), now));
                    let chain = authority::certificates(&issued.text());
                    assert!(is_valid(&chain, &trusted, now), "seed {seed}, step {step}");
                }
            }
            let ids = Authority::open(source.path()).unwrap().ids();
            assert_eq!(ids.len(), if is_adding { 2 } else { 1 });
            for (_, issued) in &nodes {
                assert_eq!((issued.authorities(), issued.problem()), (ids.clone(), None));
                let chain = authority::certificates(&issued.text());
                let oldest = before.len() - 1;
                assert_eq!(
                    is_valid(&chain, &before[oldest..], now),
                    is_adding,
                    "the old authority"
                );
            }
        }
    }
}

#[test]
fn names_leave_out_wildcards_and_invalid_hosts() {
    let all = names(&["0.0.0.0", "pod1.vltava.", "not a name", "fd00::7"].map(str::to_owned));
    for (name, is_there) in
        [("pod1.vltava", true), ("fd00::7", true), ("0.0.0.0", false), ("not a name", false)]
    {
        assert_eq!(all.contains(&name.to_owned()), is_there, "{name}");
    }
}

#[test]
fn local_addresses_are_read_from_the_tables_of_linux() {
    let fib_trie = "Main:\n  +-- 0.0.0.0/0 3 0 5\n     |-- 127.0.0.0\n        /8 host LOCAL\n     \
                    |-- 172.18.0.2\n        /32 host LOCAL\n     |-- 172.18.255.255\n        \
                    /32 link BROADCAST\nLocal:\n     |-- 172.18.0.2\n        /32 host LOCAL\n";
    let if_inet6 = "fd000000000000000000000000000002 05 40 00 82     eth0\n\
                    fe800000000000000042acfffe120002 05 40 20 80     eth0\n";
    let expected = ["172.18.0.2", "fd00::2"].map(|it| it.parse::<IpAddr>().unwrap());
    assert_eq!(local_addresses(fib_trie, if_inet6), expected);
}
