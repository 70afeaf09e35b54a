//! Fetches the identity provider's keys: from a URL, from the one in its discovery document (OIDC
//! Discovery 1.0), or from a file.
//!
//! Whoever can change these responses can log in as anybody. So they need HTTPS, except on loopback, and
//! redirects are not followed. The node's own token is sent only to the scheme, host and port of the
//! configured issuer, and never appears in an error. Everything here blocks.

use std::io::Read;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use http_body_util::Full;
use hyper::{Request, Uri};
use rustls::CertificateError;
use serde_json::Value;
use tokio_rustls::TlsConnector;
use vltava_client::http::connection::address_of;
use vltava_client::http::outbound;

/// The longest document.
const DOCUMENT_BYTES_MAX: u64 = 1 << 20;
const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";
/// Kubernetes serves its keys only with the second type.
const MEDIA_TYPES: &str = "application/json, application/jwk-set+json";
const TOKEN_SETTING: &str = "sasl.oauthbearer.server.bearer.token.location";

/// Where the keys come from.
#[derive(Debug)]
pub(super) struct Source {
    location: Location,
    /// The CAs of the provider's certificate. The file is read for each request.
    truststore: Option<PathBuf>,
    token: Option<TokenFile>,
}

/// The token with which this node authenticates to the issuer.
#[derive(Debug)]
struct TokenFile {
    /// The file is read for each request, because Kubernetes renews it.
    path: PathBuf,
    issuer: Uri,
}

#[derive(Debug)]
enum Location {
    Discovery { issuer: String, document: Uri },
    Url(Uri),
    File(PathBuf),
}

impl Source {
    /// Checks the settings. An error names the one that is wrong.
    pub(super) fn new(
        issuer: &str,
        keys_url: Option<&str>,
        truststore: Option<&str>,
    ) -> Result<Self, String> {
        let location = if let Some(text) = keys_url {
            match text.strip_prefix("file://").or_else(|| text.strip_prefix("file:")) {
                Some(path) => Location::File(path.into()),
                None => Location::Url(
                    secure_url(text)
                        .map_err(|rule| format!("sasl.oauthbearer.jwks.endpoint.url: {rule}"))?,
                ),
            }
        } else {
            let document = secure_url(&format!("{}{DISCOVERY_PATH}", issuer.trim_end_matches('/')));
            let document = document.map_err(|rule| {
                format!(
                    "sasl.oauthbearer.expected.issuer: {rule}; or set \
                     sasl.oauthbearer.jwks.endpoint.url"
                )
            })?;
            Location::Discovery { issuer: issuer.to_owned(), document }
        };
        let source = Self { location, truststore: truststore.map(PathBuf::from), token: None };
        source.tls()?;
        Ok(source)
    }

    /// Authenticates the requests to the issuer with the token in a file. An error names the setting.
    pub(super) fn with_token(self, issuer: &str, path: &str) -> Result<Self, String> {
        let issuer = secure_url(issuer)
            .map_err(|rule| format!("{TOKEN_SETTING} needs an issuer that is a URL: {rule}"))?;
        let token = TokenFile { path: path.into(), issuer };
        let is_used = match &self.location {
            Location::Discovery { document: url, .. } | Location::Url(url) => token.is_for(url),
            Location::File(_) => false,
        };
        if !is_used {
            return Err(format!(
                "{TOKEN_SETTING}: the token is sent only to the issuer, so \
                 sasl.oauthbearer.jwks.endpoint.url must have the issuer's host and port"
            ));
        }
        token.read()?;
        Ok(Self { token: Some(token), ..self })
    }

    /// The URL at which a fetch starts.
    pub(super) fn url(&self) -> String {
        match &self.location {
            Location::Discovery { document: url, .. } | Location::Url(url) => url.to_string(),
            Location::File(path) => format!("file:{}", path.display()),
        }
    }

    pub(super) fn is_file(&self) -> bool {
        matches!(self.location, Location::File(_))
    }

    /// Returns the JWK Set, which is not checked yet.
    pub(super) fn fetch(&self) -> Result<Value, String> {
        let (issuer, document) = match &self.location {
            Location::File(path) => return read_file(path),
            Location::Url(url) => return self.get(url),
            Location::Discovery { issuer, document } => (issuer, document),
        };
        let found = self.get(document)?;
        if found["issuer"] != issuer.as_str() {
            let other = &found["issuer"];
            return Err(format!("its issuer is {other}, not sasl.oauthbearer.expected.issuer"));
        }
        let text = found["jwks_uri"].as_str().ok_or("it has no jwks_uri")?;
        let keys = secure_url(text).and_then(|url| {
            let is_downgrade =
                url.scheme() != document.scheme() && url.scheme_str() == Some("http");
            if is_downgrade { Err("expected https://".to_owned()) } else { self.get(&url) }
        });
        keys.map_err(|reason| format!("jwks_uri {text}: {reason}"))
    }

    fn get(&self, url: &Uri) -> Result<Value, String> {
        let mut request = Request::get(url.clone()).header("accept", MEDIA_TYPES);
        let token = self.token.as_ref().filter(|token| token.is_for(url));
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {}", token.read()?));
        }
        let request = request.body(Full::default()).map_err(|error| error.to_string())?;
        let proxy = if is_loopback(url) { None } else { outbound::proxy_for(url) };
        let response =
            outbound::send(request, &self.tls()?, proxy, DOCUMENT_BYTES_MAX as usize + 1);
        let (status, body) = response.map_err(|error| explain(&error))?;
        if status.is_redirection() {
            return Err(format!("HTTP status {status}; redirects are not followed"));
        }
        if token.is_none() && matches!(status.as_u16(), 401 | 403) {
            return Err(format!(
                "HTTP status {status}; the request had no token ({TOKEN_SETTING}, which is sent \
                 only to the issuer's host and port)"
            ));
        }
        if !status.is_success() {
            return Err(format!("HTTP status {status}"));
        }
        read_json(body.as_slice())
    }

    fn tls(&self) -> Result<TlsConnector, String> {
        outbound::tls(self.truststore.as_deref())
            .map_err(|reason| format!("sasl.oauthbearer.truststore.location: {reason}"))
    }
}

impl TokenFile {
    fn is_for(&self, url: &Uri) -> bool {
        url.scheme() == self.issuer.scheme()
            && address_of(url).eq_ignore_ascii_case(&address_of(&self.issuer))
    }

    fn read(&self) -> Result<String, String> {
        let reject = |reason: &str| format!("{TOKEN_SETTING}: {}: {reason}", self.path.display());
        let text = std::fs::read_to_string(&self.path).map_err(|it| reject(&it.to_string()))?;
        let token = text.trim();
        if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(reject("expected one token of printable ASCII characters"));
        }
        Ok(token.to_owned())
    }
}

#[allow(clippy::disallowed_methods, reason = "the file is not a log")]
pub(super) fn read_file(path: &Path) -> Result<Value, String> {
    read_json(std::fs::File::open(path).map_err(|error| error.to_string())?)
}

fn explain(error: &std::io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "its certificate is from an unknown certificate authority \
             (sasl.oauthbearer.truststore.location)"
                .to_owned()
        }
        _ => error.to_string(),
    }
}

fn read_json(from: impl Read) -> Result<Value, String> {
    let mut bytes = Vec::new();
    from.take(DOCUMENT_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|it| it.to_string())?;
    if bytes.len() as u64 > DOCUMENT_BYTES_MAX {
        return Err(format!("it has more than {DOCUMENT_BYTES_MAX} bytes"));
    }
    serde_json::from_slice(&bytes).map_err(|error| format!("it is not JSON: {error}"))
}

fn secure_url(text: &str) -> Result<Uri, String> {
    let url: Uri = text.parse().map_err(|_| "invalid URL")?;
    if url.authority().is_some_and(|it| it.as_str().contains('@')) {
        return Err("the URL must not have a user or a password".to_owned());
    }
    match url.scheme_str() {
        Some("https") => Ok(url),
        Some("http") if is_loopback(&url) => Ok(url),
        _ => Err("expected https://, or http:// on this machine".to_owned()),
    }
}

fn is_loopback(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;

    /// Fetches by discovery from a server that gives these responses, in which `@` is its own URL.
    fn discover(responses: &[(u16, &str)]) -> Result<Value, String> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for ((status, body), socket) in responses.iter().zip(listener.incoming()) {
                    let mut socket = socket.unwrap();
                    let body = body.replace('@', &url);
                    assert!(socket.read(&mut [0; 4096]).unwrap() > 0);
                    let head = format!("location: {url}/other\r\ncontent-length: {}", body.len());
                    let _ = write!(socket, "HTTP/1.1 {status} X\r\n{head}\r\n\r\n{body}");
                }
            });
            Source::new(&url, None, None).unwrap().fetch()
        })
    }

    #[test]
    fn discovery_accepts_only_its_own_issuer_and_a_secure_url() {
        let document = (200, r#"{"issuer":"@","jwks_uri":"@/keys"}"#);
        assert_eq!(discover(&[document, (200, "[7]")]), Ok(serde_json::json!([7])));
        let long = " ".repeat(DOCUMENT_BYTES_MAX as usize) + "1";
        let cases: [(&[(u16, &str)], &str); 7] = [
            (&[(200, r#"{"issuer":"@/","jwks_uri":"@/keys"}"#)], "its issuer is"),
            (&[(200, r#"{"issuer":"@","jwks_uri":"http://id.example/keys"}"#)], "expected https"),
            (&[(200, r#"{"issuer":"@","jwks_uri":"file:/etc/keys"}"#)], "jwks_uri file:"),
            (&[(200, "<html>")], "not JSON"),
            (&[(404, "{}")], "404"),
            (&[document, (302, "{}")], "redirects are not followed"),
            (&[document, (200, &long)], "more than 1048576 bytes"),
        ];
        for (responses, expected) in cases {
            let error = discover(responses).unwrap_err();
            assert!(error.contains(expected), "{error} lacks {expected}");
        }
    }

    /// Responds to one request with this status and body. Returns the lines of the request, in lower case.
    fn respond(listener: &TcpListener, status: u16, body: &str) -> Vec<String> {
        let (mut socket, _) = listener.accept().unwrap();
        let lines = BufReader::new(&socket).lines().map(|it| it.unwrap().to_lowercase());
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        let length = body.len();
        write!(socket, "HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n{body}").unwrap();
        head
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "Kubernetes writes this file")]
    fn current_token_is_sent_to_the_issuer_and_not_to_the_host_that_it_names() {
        let servers = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let urls = servers.each_ref().map(|it| format!("http://{}", it.local_addr().unwrap()));
        let issuer = urls[0].as_str();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "initial").unwrap();
        let source = Source::new(issuer, None, None).unwrap();
        let source = source.with_token(issuer, file.path().to_str().unwrap()).unwrap();
        for (token, server, status) in [("first", 0, 200), ("second", 1, 403)] {
            std::fs::write(file.path(), format!("{token}\n")).unwrap();
            let document = serde_json::json!({ "issuer": issuer, "jwks_uri": urls[server] });
            let (discovery, keys, fetched) = std::thread::scope(|scope| {
                let fetch = scope.spawn(|| source.fetch());
                let discovery = respond(&servers[0], 200, &document.to_string());
                (discovery, respond(&servers[server], status, "{}"), fetch.join().unwrap())
            });
            assert!(discovery.contains(&format!("authorization: bearer {token}")));
            assert!(keys.iter().any(|line| line.contains("application/jwk-set+json")));
            assert_eq!(keys.iter().any(|line| line.contains(token)), server == 0, "{keys:?}");
            assert_eq!(fetched.is_err_and(|error| error.contains("had no token")), server == 1);
        }
    }

    #[test]
    fn token_needs_keys_at_the_host_and_port_of_the_issuer() {
        for (issuer, keys_url, expected) in [
            ("https://id.example", "https://ID.example:443/keys", "expected one token"),
            ("https://id.example", "https://id.example:6443/keys", "only to the issuer"),
            ("https://id.example", "https://id.example.org/keys", "only to the issuer"),
            ("https://id.example", "https://other.example/id.example", "only to the issuer"),
            ("https://localhost:8443", "http://localhost:8443/keys", "only to the issuer"),
            ("https://id.example", "file:/etc/keys.json", "only to the issuer"),
            ("http://id.example", "https://id.example/keys", "an issuer that is a URL"),
        ] {
            let source = Source::new(issuer, Some(keys_url), None).unwrap();
            let error = source.with_token(issuer, "/dev/null").unwrap_err();
            assert!(error.contains(expected), "{keys_url}: {error}");
        }
    }

    #[test]
    fn keys_need_https_except_on_loopback() {
        for (url, is_accepted) in [
            ("https://id.example/keys?tenant=1", true),
            ("http://localhost:8080/keys", true),
            ("http://[::1]/keys", true),
            ("file:/etc/keys.json", true),
            ("http://id.example/keys", false),
            ("http://localhost.example/keys", false),
            ("http://127.0.0.1@id.example/keys", false),
            ("id.example", false),
        ] {
            assert_eq!(Source::new("issuer", Some(url), None).is_ok(), is_accepted, "{url}");
        }
    }
}
