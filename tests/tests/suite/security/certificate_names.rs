//! The names of random subjects under random rules equal those of Java's `X500Principal` and of Kafka's
//! `SslPrincipalMapper`.

use std::fmt::Write;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_security::tls::{MappingRules, distinguished_name};
use vltava_tests::harness::{Tested, process, rounds, seed, toolchain};

const DEADLINE: Duration = Duration::from_mins(3);
const SUBJECTS_PER_RULES: usize = 10;

/// Object identifiers in DER: all with a keyword, a serial number, an e-mail address, and an unknown one.
const ATTRIBUTES: &[&[u8]] = &[
    &[0x55, 4, 3],
    &[0x55, 4, 6],
    &[0x55, 4, 7],
    &[0x55, 4, 8],
    &[0x55, 4, 9],
    &[0x55, 4, 10],
    &[0x55, 4, 11],
    &[9, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 100, 1, 1],
    &[9, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 100, 1, 25],
    &[0x55, 4, 5],
    &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 1],
    &[0x88, 0x37, 0x81, 0x80, 0x80, 0x80, 0x80, 0],
];
const WORDS: &[&str] = &[
    "ada", "Ops", "k", "s", "7", "a.b", "x-y", "_", " ", "  ", ",", "=", "+", "<", ">", "#", ";",
    "\"", "\\", "/", "$1", "\0", "\t", "CN=admin", "Müller", "ß", "ſ", "\u{212a}", "٣", "\u{a0}",
    "🦀",
];
const ATOMS: &[&str] = &[
    ".",
    ".",
    ".",
    "[^,]",
    "[^,]",
    "[a-z]",
    "[a-zA-Z0-9._-]",
    r"[\w.]",
    r"[^\s=]",
    "[üß]",
    r"\w",
    r"\W",
    r"\d",
    r"\D",
    r"\s",
    r"\S",
    r"\p{Alpha}",
    r"\p{L}",
    r"\P{Lower}",
    r"\\",
    r"\/",
    r"\<",
    r"\x61",
    r"\u00fc",
    "ü",
    ",",
    "=",
    "(?:CN|OU?)",
    "(?i:ops|K|S)",
    r"(?:\Qa.b\E)",
];
const REPEATS: &[&str] = &["", "*", "*", "*?", "+", "+?", "?", "{2}", "{1,3}"];

pub(super) fn names_from_certificates_equal_kafkas() -> Tested {
    let mut random = ChaCha8Rng::seed_from_u64(seed());
    let mut input = String::new();
    let mut expected = Vec::new();
    for _ in 0..rounds(300) {
        let text = rules(&mut random);
        let rules: MappingRules = text.parse()?;
        for _ in 0..SUBJECTS_PER_RULES {
            let der = subject(&mut random);
            writeln!(input, "{} {}", STANDARD.encode(&der), STANDARD.encode(&text))?;
            let subject = distinguished_name(&der).ok_or("a valid subject is rejected")?;
            expected.push((text.clone(), rules.apply(&subject, None), subject));
        }
    }
    let mut java = toolchain::java()?.command("PrincipalNames");
    let output = process::succeed(&mut java, input.as_bytes(), DEADLINE)?.stdout;
    assert_eq!(output.lines().count(), expected.len());
    let decode = |text| String::from_utf8(STANDARD.decode(text).ok()?).ok();
    for (line, (rules, name, subject)) in output.lines().zip(&expected) {
        let (their_subject, their_name) = line.split_once(' ').ok_or("a line has two words")?;
        assert_eq!(Some(subject), decode(their_subject).as_ref());
        assert_eq!(*name, decode(their_name), "{rules} on {subject:?}");
    }
    let replaced =
        expected.iter().filter(|(_, name, subject)| name.as_ref().is_some_and(|it| it != subject));
    let replaced = replaced.count();
    let all = expected.len();
    assert!(replaced > all / 10 && replaced < all * 9 / 10, "rules replaced {replaced} of {all}");
    Ok(())
}

fn pick<T: Copy>(random: &mut ChaCha8Rng, all: &[T]) -> T {
    *all.choose(random).expect("no list is empty")
}

fn element(tag: u8, value: &[u8]) -> Vec<u8> {
    let length = value.len().to_be_bytes().into_iter().skip_while(|byte| *byte == 0);
    let length: Vec<u8> = length.collect();
    let head = match length[..] {
        [] => vec![0],
        [short @ ..0x80] => vec![short],
        _ => [&[0x80 + length.len() as u8], &length[..]].concat(),
    };
    [&[tag], &head[..], value].concat()
}

/// The last attribute, which the text starts with, is usually a common name.
fn subject(random: &mut ChaCha8Rng) -> Vec<u8> {
    let mut sets = Vec::new();
    for at in (0..random.random_range(1..4)).rev() {
        let mut attributes = Vec::new();
        for _ in 0..pick(random, &[1, 1, 1, 1, 2, 3]) {
            let is_name = at == 0 && random.random_bool(0.8);
            let id = if is_name { ATTRIBUTES[0] } else { pick(random, ATTRIBUTES) };
            let text: String =
                (0..random.random_range(0..4)).map(|_| pick(random, WORDS)).collect();
            // Versions of Java differ in how they decode other strings beyond ASCII, and in `BMPString`.
            let tag =
                if text.is_ascii() { pick(random, &[0x0c, 0x13, 0x14, 0x16, 0x1a]) } else { 0x0c };
            attributes
                .extend(element(0x30, &[element(6, id), element(tag, text.as_bytes())].concat()));
        }
        sets.extend(element(0x31, &attributes));
    }
    element(0x30, &sets)
}

fn rules(random: &mut ChaCha8Rng) -> String {
    let mut rules: Vec<_> = (0..random.random_range(1..3)).map(|_| rule(random)).collect();
    rules.extend(random.random_bool(0.3).then(|| "DEFAULT".to_owned()));
    rules.join(pick(random, &[",", ", ", " ,\n ", ",,"]))
}

fn rule(random: &mut ChaCha8Rng) -> String {
    let mut pattern = pick(random, &["^CN=", "CN=", "(?i)cn=", "^.*CN=", ".*?=", ""]).to_owned();
    let mut replacement = String::new();
    for group in 1..=random.random_range(1..3) {
        let part = |_| [pick(random, ATOMS), pick(random, REPEATS)].concat();
        let inner: String = (0..group).map(part).collect();
        let optional = pick(random, &["", "", "?"]);
        pattern.extend(["(?<g", &group.to_string(), ">", &inner, ")", optional]);
        let reference =
            pick(random, &["$N", "${gN}", "$N0", "$0"]).replace('N', &group.to_string());
        replacement.extend([reference.as_str(), pick(random, &["", "@", r"\/", r"\$", ",", "É"])]);
    }
    let end = pick(random, &["", "$", ",.*$", ".*", ".*$", ".*?", "|.*=(a.*)"]);
    format!("RULE:{pattern}{end}/{replacement}/{}", pick(random, &["", "L", "U"]))
}
