//! An OIDC provider on loopback: discovery, keys, and tokens for client credentials (RFC 6749,
//! section 4.4). It signs with ES256.
//!
//! Every client id is known, and becomes the subject of its tokens. All have the secret [`CLIENT_SECRET`].

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Weak};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::{Value, json};

use super::{BrokerOptions, Tested, now_ms};

/// The audience of all tokens.
pub const AUDIENCE: &str = "vltava";
pub const CLIENT_SECRET: &str = "s3cret";
/// How long a client may take to send its request.
const REQUEST_DEADLINE: Duration = Duration::from_secs(10);

/// A running provider. It stops when it is dropped.
#[derive(Debug)]
pub struct Issuer {
    url: String,
    state: Arc<Mutex<State>>,
}

/// How the provider treats requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Health {
    Up,
    /// It responds with 503.
    Failing,
    /// It accepts requests, and never responds.
    Hanging,
}

#[derive(Debug)]
struct State {
    url: String,
    /// The published keys with their ids. The last one signs.
    keys: Vec<(String, EcdsaKeyPair)>,
    lifetime: Duration,
    health: Health,
    /// The connections that get no response.
    hanging: Vec<TcpStream>,
    key_fetches: usize,
    /// The client id and the form of each request that has got a token.
    grants: Vec<(String, String)>,
}

impl Issuer {
    /// Starts a provider whose tokens are valid for `lifetime`, in whole seconds.
    pub fn start(lifetime: Duration) -> Tested<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let url = format!("http://{}", listener.local_addr()?);
        let state = Arc::new(Mutex::new(State {
            url: url.clone(),
            keys: vec![new_key()],
            lifetime,
            health: Health::Up,
            hanging: Vec::new(),
            key_fetches: 0,
            grants: Vec::new(),
        }));
        let shared = Arc::downgrade(&state);
        std::thread::spawn(move || serve(&listener, &shared));
        Ok(Self { url, state })
    }

    /// The claim `iss`, and the base of the discovery document.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// For `sasl.oauthbearer.token.endpoint.url`.
    pub fn token_url(&self) -> String {
        format!("{}/token", self.url)
    }

    /// For `sasl.oauthbearer.jwks.endpoint.url`.
    pub fn keys_url(&self) -> String {
        format!("{}/keys", self.url)
    }

    /// Makes a broker accept the tokens. Its sessions end with them, however short-lived they are.
    pub fn trusted_by(&self, options: BrokerOptions) -> BrokerOptions {
        options
            .set("sasl.oauthbearer.expected.issuer", &self.url)
            .set("sasl.oauthbearer.expected.audience", AUDIENCE)
            .set("sasl.oauthbearer.session.min.ms", "1000")
    }

    /// A valid token.
    pub fn token(&self, user: &str) -> String {
        self.token_with(user, &json!({}))
    }

    /// A token in which the claims of the object `changes` replace the usual ones.
    pub fn token_with(&self, user: &str, changes: &Value) -> String {
        self.state.lock().token(user, changes)
    }

    /// Signs with a new key from now on. The older ones are still published.
    pub fn rotate(&self) {
        self.state.lock().keys.push(new_key());
    }

    /// Publishes only the newest key from now on.
    pub fn withdraw_old_keys(&self) {
        let keys = &mut self.state.lock().keys;
        keys.drain(..keys.len() - 1);
    }

    /// Also closes the connections that hang.
    pub fn set_health(&self, health: Health) {
        let mut state = self.state.lock();
        state.health = health;
        state.hanging.clear();
    }

    /// How often it has sent its keys.
    pub fn key_fetches(&self) -> usize {
        self.state.lock().key_fetches
    }

    /// The form of each request with which this client has got a token.
    pub fn grants(&self, client_id: &str) -> Vec<String> {
        let state = self.state.lock();
        state.grants.iter().filter(|it| it.0 == client_id).map(|it| it.1.clone()).collect()
    }
}

impl Drop for Issuer {
    fn drop(&mut self) {
        // The thread ends at its next connection.
        self.state.lock().keys.clear();
        let _ = TcpStream::connect(self.url.trim_start_matches("http://"));
    }
}

impl State {
    fn token(&self, user: &str, changes: &Value) -> String {
        let (id, key) = self.keys.last().expect("a running provider has a key");
        let now = now_ms() / 1000;
        let mut claims = json!({
            "iss": self.url, "aud": AUDIENCE, "sub": user, "scope": "kafka",
            "iat": now, "exp": now + self.lifetime.as_secs() as i64,
        });
        for (name, value) in changes.as_object().into_iter().flatten() {
            claims[name] = value.clone();
        }
        let header = json!({ "alg": "ES256", "typ": "JWT", "kid": id });
        let signed = [header, claims].map(|it| URL_SAFE_NO_PAD.encode(it.to_string())).join(".");
        let signature = key.sign(&SystemRandom::new(), signed.as_bytes());
        format!(
            "{signed}.{}",
            URL_SAFE_NO_PAD.encode(signature.expect("the system has randomness"))
        )
    }

    fn respond(&mut self, request: &Request) -> (u16, Value) {
        let url = &self.url;
        match request.path.as_str() {
            "/.well-known/openid-configuration" => {
                let keys = format!("{url}/keys");
                let token = format!("{url}/token");
                (200, json!({ "issuer": url, "jwks_uri": keys, "token_endpoint": token }))
            }
            "/keys" => {
                self.key_fetches += 1;
                (200, json!({ "keys": self.keys.iter().map(public_key).collect::<Vec<_>>() }))
            }
            "/token" if request.field("grant_type") != Some("client_credentials") => {
                (400, json!({ "error": "unsupported_grant_type" }))
            }
            "/token" => match request.client() {
                Some((id, CLIENT_SECRET)) => {
                    self.grants.push((id.to_owned(), request.form.clone()));
                    let token = self.token(id, &json!({}));
                    let seconds = self.lifetime.as_secs();
                    (
                        200,
                        json!({ "access_token": token, "token_type": "Bearer", "expires_in": seconds }),
                    )
                }
                _ => (401, json!({ "error": "invalid_client" })),
            },
            _ => (404, json!({})),
        }
    }
}

struct Request {
    path: String,
    /// `ID:SECRET` of `Authorization: Basic`.
    basic: Option<String>,
    form: String,
}

impl Request {
    fn read(socket: &TcpStream) -> Tested<Self> {
        socket.set_read_timeout(Some(REQUEST_DEADLINE))?;
        let mut reader = BufReader::new(socket);
        let mut lines = reader.by_ref().lines();
        let first = lines.next().ok_or("no request")??;
        let path = first.split(' ').nth(1).ok_or("no path")?.to_owned();
        let mut length = 0;
        let mut basic = None;
        for line in lines {
            let line = line?;
            let Some((name, value)) = line.split_once(": ") else { break };
            if name.eq_ignore_ascii_case("content-length") {
                length = value.parse()?;
            } else if name.eq_ignore_ascii_case("authorization") {
                let decoded = STANDARD.decode(value.trim_start_matches("Basic "))?;
                basic = Some(String::from_utf8(decoded)?);
            }
        }
        let mut form = String::new();
        reader.take(length).read_to_string(&mut form)?;
        Ok(Self { path, basic, form })
    }

    fn field(&self, name: &str) -> Option<&str> {
        self.form.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    }

    /// The client's id and secret, from the header or from the form.
    fn client(&self) -> Option<(&str, &str)> {
        match &self.basic {
            Some(basic) => basic.split_once(':'),
            None => self.field("client_id").zip(self.field("client_secret")),
        }
    }
}

fn serve(listener: &TcpListener, state: &Weak<Mutex<State>>) {
    for mut socket in listener.incoming().flatten() {
        let request = Request::read(&socket);
        let Some(state) = state.upgrade() else { return };
        let mut state = state.lock();
        if state.keys.is_empty() {
            return;
        }
        // A client may be killed at any time.
        let Ok(request) = request else { continue };
        let (status, body) = match state.health {
            Health::Up => state.respond(&request),
            Health::Failing => (503, json!({})),
            Health::Hanging => {
                state.hanging.push(socket);
                continue;
            }
        };
        let body = body.to_string();
        let response = format!(
            "HTTP/1.1 {status} Status\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\
             connection: close\r\n\r\n{body}",
            body.len()
        );
        let _ = socket.write_all(response.as_bytes());
    }
}

fn new_key() -> (String, EcdsaKeyPair) {
    let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
    let random = SystemRandom::new();
    let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random);
    let document = document.expect("the system has randomness");
    let key = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random);
    (uuid::Uuid::new_v4().to_string(), key.expect("it was just generated"))
}

fn public_key((id, key): &(String, EcdsaKeyPair)) -> Value {
    // An uncompressed point: 4, x, y.
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    let (x, y) = (URL_SAFE_NO_PAD.encode(x), URL_SAFE_NO_PAD.encode(y));
    json!({ "kty": "EC", "crv": "P-256", "alg": "ES256", "use": "sig", "kid": id, "x": x, "y": y })
}
