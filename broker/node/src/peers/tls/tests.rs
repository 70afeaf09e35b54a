use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use vltava_security::setup::{PRIVATE, write_file};

use super::*;

/// The TLS of a node with a new data directory. Each letter stands for a secret.
pub(in crate::peers) struct TestTls {
    pub tls: NodeTls,
    _dir: TempDir,
}

impl TestTls {
    pub(in crate::peers) fn new(letters: &str, is_optional: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let key = DirectoryKey::open(dir.path()).unwrap();
        write_file(&path, PRIVATE, lines(letters).as_bytes()).unwrap();
        Self { tls: NodeTls::open(path, is_optional, key).unwrap(), _dir: dir }
    }

    pub(in crate::peers) fn change(&self, letters: &str) {
        write_file(&self.tls.file.path, PRIVATE, lines(letters).as_bytes()).unwrap();
        self.tls.file.refresh();
    }
}

fn lines(letters: &str) -> String {
    letters.chars().map(|letter| letter.to_string().repeat(32) + "\n").collect()
}

/// Whether data gets from a dialer to a listener with these secrets.
async fn reaches(dialer: Option<&NodeTls>, listener: Option<&NodeTls>) -> bool {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    let listener = listener.cloned();
    let accepted = tokio::spawn(async move {
        let (stream, _) = socket.accept().await.unwrap();
        let mut word = [0; 4];
        let (mut stream, _) = accept(stream.into(), listener.as_ref()).await?;
        stream.read_exact(&mut word).await?;
        stream.write_all(&word).await?;
        stream.flush().await
    });
    let dialed = async {
        let stream = TcpStream::connect(address).await?;
        let mut stream = match dialer {
            Some(tls) => tls.connect(stream).await?,
            None => Stream::Plain(stream),
        };
        stream.write_all(b"VLTV").await?;
        stream.flush().await?;
        stream.read_u32().await
    };
    let dialed = dialed.await;
    accepted.await.unwrap().is_ok() && dialed.is_ok()
}

#[tokio::test]
async fn plain_connections_need_optional_tls() {
    let tls = |letters, is_optional| Some(TestTls::new(letters, is_optional));
    for (row, (dialer, listener, expected)) in (0..).zip([
        (None, None, true),
        (tls("a", false), tls("a", true), true),
        (None, tls("a", true), true),
        (None, tls("a", false), false),
        (tls("b", false), tls("a", true), false),
        (tls("a", false), None, false),
    ]) {
        let [dialer, listener] = [&dialer, &listener].map(|it| it.as_ref().map(|it| &it.tls));
        let reached = tokio::time::timeout(Duration::from_secs(10), reaches(dialer, listener));
        assert_eq!(reached.await.unwrap_or(false), expected, "row {row}");
    }
}

/// The model: a node has the secrets of its last valid file, and its previous ones if that had none of them.
/// The nodes keep their caches of sessions, so this also shows that none is resumed after a change.
#[tokio::test]
async fn nodes_connect_exactly_if_they_have_a_secret_in_common() {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let nodes = [TestTls::new("a", false), TestTls::new("a", false)];
    let [mut files, mut models] = [(); 2].map(|()| ["a", "a"].map(str::to_owned));
    let share = |a: &str, b: &str| a.chars().any(|letter| b.contains(letter));
    let mut outcomes = [0, 0];
    for step in 0..100 {
        let at = random.random_range(0..nodes.len());
        let file: String = "abcd".chars().filter(|_| random.random_ratio(1, 3)).collect();
        nodes[at].change(&file);
        if !file.is_empty() && file != files[at] {
            let kept = if share(&file, &models[at]) { "" } else { &models[at] };
            (models[at], files[at]) = (format!("{kept}{file}"), file.clone());
        }
        assert_eq!(nodes[at].tls.problem().is_some(), file != models[at], "step {step}");
        let expected = share(&models[0], &models[1]);
        for [dialer, listener] in [[0, 1], [1, 0]].map(|it| it.map(|at| Some(&nodes[at].tls))) {
            assert_eq!(reaches(dialer, listener).await, expected, "step {step}: {models:?}");
        }
        outcomes[usize::from(expected)] += 1;
    }
    assert!(outcomes.iter().all(|count| *count >= 10), "{outcomes:?}");
}

#[test]
fn authority_of_a_secret_matches_its_sample() {
    let mut samples = vltava_samples::Samples::new("node-authority");
    let secrets = vltava_security::secrets::parse(lines("a").as_bytes()).unwrap();
    samples.text("id", secrets[0].id());
    samples.bytes("key", &secrets[0].derive(AUTHORITY));
    samples.text("name", NODE_NAME);
    samples.check();
}
