//! A worker's secret file, and the signatures of [Standard Webhooks](https://www.standardwebhooks.com).
//!
//! ```text
//! whsec_<base64 of 24 to 64 bytes>     a key; two during a rotation
//! Bearer <token>                       optional
//! ```
//!
//! No error has any part of the file.

use std::fs::File;
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::HeaderValue;
use ring::hmac;
use vltava_base::tasks;
use vltava_metadata::workers::WorkerUrl;

const FILE_BYTES_MAX: u64 = 16 << 10;
const KEY_BYTES: RangeInclusive<usize> = 24..=64;
const KEYS: RangeInclusive<usize> = 1..=2;
/// After this time, the file is read again.
const CACHED_MAX: Duration = Duration::from_secs(1);

/// Where the secrets of a worker are.
pub(super) struct SecretFile {
    path: Option<PathBuf>,
    /// Whether calls are sent without a signature if there is no file.
    is_optional: bool,
    cached: tokio::sync::Mutex<Option<(Instant, Arc<Secrets>)>>,
}

/// The content of such a file.
#[derive(Default)]
pub(super) struct Secrets {
    keys: Vec<hmac::Key>,
    /// The value of the header `Authorization`.
    pub(super) authorization: Option<HeaderValue>,
}

impl SecretFile {
    /// The file of a worker in `workers.secrets.dir`. Only a worker on this machine needs none.
    pub(super) fn of_worker(directory: Option<&Path>, name: &str, url: &WorkerUrl) -> Self {
        let path = directory.map(|directory| directory.join(name));
        Self { path, is_optional: url.host.is_loopback(), cached: tokio::sync::Mutex::default() }
    }

    /// A file that must exist, or none.
    pub(super) fn at(path: Option<&Path>) -> Self {
        let is_optional = path.is_none();
        let path = path.map(Path::to_owned);
        Self { path, is_optional, cached: tokio::sync::Mutex::default() }
    }

    pub(super) async fn load(&self) -> Result<Arc<Secrets>, String> {
        let Some(path) = &self.path else {
            let missing = "cannot sign calls: workers.secrets.dir is not set";
            return self.is_optional.then(Arc::default).ok_or_else(|| missing.to_owned());
        };
        let mut cached = self.cached.lock().await;
        if let Some((_, secrets)) = cached.as_ref().filter(|(at, _)| at.elapsed() < CACHED_MAX) {
            return Ok(secrets.clone());
        }
        let file = path.clone();
        let text = tasks::spawn_blocking(move || read(&file)).await;
        let secrets = match text.unwrap_or_else(|error| Err(error.into())) {
            Ok(text) => Secrets::parse(&text).map_err(str::to_owned),
            Err(error) if self.is_optional && error.kind() == io::ErrorKind::NotFound => {
                Ok(Secrets::default())
            }
            Err(error) => Err(error.to_string()),
        };
        let reject = |error| format!("cannot use the secret file {}: {error}", path.display());
        Ok(cached.insert((Instant::now(), Arc::new(secrets.map_err(reject)?))).1.clone())
    }
}

impl Secrets {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let mut secrets = Self::default();
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
            if let Some(key) = line.strip_prefix("whsec_") {
                let key = STANDARD.decode(key).ok().filter(|key| KEY_BYTES.contains(&key.len()));
                let key = key.ok_or("a key has 24 to 64 bytes, in base64")?;
                secrets.keys.push(hmac::Key::new(hmac::HMAC_SHA256, &key));
            } else if line.starts_with("Bearer ") && secrets.authorization.is_none() {
                let value = HeaderValue::from_str(line).ok().filter(|_| line.is_ascii());
                secrets.authorization = Some(value.ok_or("the token has an invalid character")?);
            } else {
                return Err("each line starts with `whsec_`, and one may start with `Bearer `");
            }
        }
        let has_keys = KEYS.contains(&secrets.keys.len());
        has_keys.then_some(secrets).ok_or("it needs one or two keys that start with `whsec_`")
    }

    /// The value of the header `webhook-signature`, with one signature for each key. `timestamp` is in
    /// seconds.
    pub(super) fn sign(&self, id: &str, timestamp: i64, body: &[u8]) -> Option<String> {
        let sign = |key| {
            let mut context = hmac::Context::with_key(key);
            context.update(format!("{id}.{timestamp}.").as_bytes());
            context.update(body);
            format!("v1,{}", STANDARD.encode(context.sign()))
        };
        self.keys.iter().map(sign).reduce(|first, second| format!("{first} {second}"))
    }

    /// Removes the token from the text of a response. Servers quote the tokens that they reject.
    pub(super) fn redact(&self, text: &str) -> String {
        let header = self.authorization.as_ref().and_then(|value| value.to_str().ok());
        match header.and_then(|header| header.strip_prefix("Bearer ")) {
            Some(token) => text.replace(token.trim(), "[token]"),
            None => text.to_owned(),
        }
    }
}

#[allow(clippy::disallowed_methods, reason = "operators write these files")]
fn read(path: &Path) -> io::Result<String> {
    let mut text = String::new();
    if File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_string(&mut text)? as u64 > FILE_BYTES_MAX
    {
        return Err(io::Error::other(format!("it has more than {FILE_BYTES_MAX} bytes")));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

    /// The example of the reference libraries.
    #[test]
    fn signature_is_that_of_standard_webhooks() {
        let sign = |text: &str| {
            let body = br#"{"test": 2432232314}"#;
            Secrets::parse(text).unwrap().sign("msg_p5jXN8AQM9LWM0D4loKWxJek", 1_614_265_330, body)
        };
        let expected = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=";
        assert_eq!(sign(KEY).unwrap(), expected);
        let other = format!("whsec_{}", STANDARD.encode([7; 32]));
        let both = sign(&format!("{other}\r\n\n{KEY}\nBearer t\n")).unwrap();
        assert_eq!(both, format!("{} {expected}", sign(&other).unwrap()));
    }

    #[test]
    fn other_content_is_rejected() {
        for text in ["", "Bearer t", "whsec_c2hvcnQ=", "postgres://ada:pw@db", &[KEY; 3].join("\n")]
        {
            assert!(Secrets::parse(text).is_err(), "{text}");
        }
        for line in ["Bearer a\nBearer b", "Bearer a\rb: c", "Bearer ä", "other"] {
            assert!(Secrets::parse(&format!("{KEY}\n{line}")).is_err(), "{line}");
        }
    }

    #[tokio::test]
    async fn only_a_worker_on_loopback_needs_no_file() {
        let empty = tempfile::tempdir().unwrap();
        for directory in [None, Some(empty.path())] {
            for (url, is_called) in [("http://localhost", true), ("https://a.example", false)] {
                let file = SecretFile::of_worker(directory, "w", &url.parse().unwrap());
                assert_eq!(file.load().await.is_ok(), is_called, "{directory:?} {url}");
            }
        }
    }
}
