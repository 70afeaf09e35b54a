//! HTTP requests of a node to other servers: the certificate authorities that it trusts, and its proxy.
//! A URL may be a secret, so no error contains one.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::{Request, StatusCode, Uri};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

use super::connection::Connection;
use crate::security::provider;

/// How long a request may take, from resolving the host to the end of the response.
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// The first of these that is set applies to both HTTP and HTTPS.
const PROXY_VARIABLES: [&str; 6] =
    ["ALL_PROXY", "all_proxy", "HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"];

/// Posts a body, and returns the status. Blocks. An invalid URL or header is the error `InvalidInput`.
pub fn post(url: &str, headers: &[(&str, &str)], body: Vec<u8>) -> io::Result<StatusCode> {
    let mut request = Request::post(url);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(Full::new(Bytes::from(body)));
    let request = request.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
    let proxy = proxy_for(request.uri());
    Ok(send(request, &tls(None).map_err(io::Error::other)?, proxy, 0)?.0)
}

/// Returns the status and the body, but stops reading once it has `wanted_bytes`. Blocks.
pub fn send(
    mut request: Request<Full<Bytes>>,
    tls: &TlsConnector,
    proxy: Option<Intercept>,
    wanted_bytes: usize,
) -> io::Result<(StatusCode, Vec<u8>)> {
    let url = request.uri().clone();
    if let Some((login, _)) = url.authority().and_then(|it| it.as_str().rsplit_once('@')) {
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let basic = format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
        let basic = HeaderValue::from_str(&basic).map_err(io::Error::other)?;
        request.headers_mut().entry(AUTHORIZATION).or_insert(basic);
    }
    let exchange = async {
        let mut response = Connection::open(&url, tls, proxy, TIMEOUT).await?.send(request).await?;
        let mut body: Vec<u8> = Vec::new();
        while body.len() < wanted_bytes
            && let Some(chunk) = response.chunk().await?
        {
            body.extend_from_slice(&chunk);
        }
        io::Result::Ok((response.head.status, body))
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(async { tokio::time::timeout(TIMEOUT, exchange).await });
    // Dropping the runtime would wait for a name lookup that has timed out.
    runtime.shutdown_background();
    result?
}

/// Returns the proxy that the environment names for a URL. A SOCKS proxy is ignored.
pub fn proxy_for(url: &Uri) -> Option<Intercept> {
    select_proxy(url, &|name| std::env::var(name).ok())
}

fn select_proxy(url: &Uri, variable: &dyn Fn(&str) -> Option<String>) -> Option<Intercept> {
    let exempt = variable("NO_PROXY").or_else(|| variable("no_proxy")).unwrap_or_default();
    let host = url.host()?.to_ascii_lowercase();
    // The matcher does not know the forms `*.example`, `10.*`, `10.` and `[::1]`.
    let is_match = |entry: &str| match entry.strip_prefix('*') {
        Some(suffix) => host.ends_with(suffix),
        None => entry.ends_with(['*', '.', ']']) && host.starts_with(entry.trim_end_matches('*')),
    };
    if exempt.to_ascii_lowercase().split(',').any(is_match) {
        return None;
    }
    let mut proxies = PROXY_VARIABLES.into_iter().filter_map(variable);
    let proxy =
        proxies.find_map(|it| Matcher::builder().all(it).no(&exempt).build_lossy().intercept(url));
    proxy.filter(|proxy| matches!(proxy.uri().scheme_str(), Some("http" | "https")))
}

/// Trusts the certificate authorities in a PEM file, or without a file those that browsers trust.
pub fn tls(truststore: Option<&Path>) -> Result<TlsConnector, String> {
    let mut roots = RootCertStore::empty();
    if let Some(path) = truststore {
        let reject = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
        for certificate in CertificateDer::pem_file_iter(path).map_err(|error| reject(&error))? {
            if let Err(error) = roots.add(certificate.map_err(|error| reject(&error))?) {
                tracing::warn!(path = %path.display(), %error, "ignoring an invalid certificate");
            }
        }
        if roots.is_empty() {
            return Err(reject(&"it contains no PEM certificate"));
        }
    } else {
        roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    }
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(Arc::new(config).into())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Read, Write};
    use std::net::TcpListener;

    use rustls::pki_types::PrivateKeyDer;
    use rustls::{ServerConfig, ServerConnection, StreamOwned};

    use super::*;

    fn select(url: &str, proxy: &str, exempt: &str) -> Option<Intercept> {
        select_proxy(&url.parse::<Uri>().unwrap(), &|name| match name {
            "ALL_PROXY" => Some(String::new()),
            "https_proxy" => Some(proxy.to_owned()),
            "no_proxy" => Some(exempt.to_owned()),
            _ => None,
        })
    }

    #[test]
    fn no_proxy_exempts_hosts() {
        for (url, exempt, is_exempt) in [
            ("https://a.example", "", false),
            ("https://a.example", "b.example,*.org,10.*", false),
            ("https://a.example", "b,a.example", true),
            ("https://a.example", "*.EXAMPLE", true),
            ("http://10.0.0.1", "10.*", true),
            ("http://10.0.0.1", "*", true),
            ("http://[::1]", "[::1]", true),
        ] {
            assert_eq!(select(url, "proxy:3128", exempt).is_none(), is_exempt, "{url} {exempt}");
        }
    }

    /// Responds to one request, and returns its head.
    fn respond(stream: &mut (impl Read + Write), response: &str) -> io::Result<String> {
        let lines = BufReader::new(&mut *stream).lines();
        let head = lines.take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
        let head = head.collect::<io::Result<Vec<String>>>()?;
        stream.write_all(response.as_bytes())?;
        stream.flush()?;
        Ok(head.join("\n"))
    }

    #[test]
    fn certificate_behind_a_proxy_must_name_the_server() {
        for (name, expected) in [("hook.invalid", "202"), ("127.0.0.1", "not valid for name")] {
            let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
            let mut truststore = tempfile::NamedTempFile::new().unwrap();
            truststore.write_all(made.cert.pem().as_bytes()).unwrap();
            let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
            let config = ServerConfig::builder_with_provider(provider())
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_no_client_auth()
                .with_single_cert(vec![made.cert.der().clone()], key)
                .unwrap();
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let url = "https://hook.invalid";
            let proxy = select(url, &format!("http://{}", listener.local_addr().unwrap()), "");
            let server = std::thread::spawn(move || {
                let (mut socket, _) = listener.accept().unwrap();
                let connect = respond(&mut socket, "HTTP/1.1 200 OK\r\n\r\n").unwrap();
                assert!(connect.starts_with("CONNECT hook.invalid:443 "), "{connect}");
                let session = ServerConnection::new(Arc::new(config)).unwrap();
                let response = "HTTP/1.1 202 Accepted\r\ncontent-length: 0\r\n\r\n";
                respond(&mut StreamOwned::new(session, socket), response)
            });
            let request = Request::get(url).body(Full::new(Bytes::new())).unwrap();
            let result = send(request, &tls(Some(truststore.path())).unwrap(), proxy, 0);
            let shown = result.map_or_else(|error| error.to_string(), |it| it.0.to_string());
            assert!(shown.contains(expected), "{shown}");
            let has_arrived = server.join().unwrap().is_ok_and(|head| head.starts_with("GET / "));
            assert_eq!(has_arrived, expected == "202");
        }
    }

    #[test]
    fn proxy_and_server_each_get_their_own_credentials() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = "http://a:b@hook.invalid?x=1";
        let proxy = select(url, &format!("http://c:d@{}", listener.local_addr().unwrap()), "");
        let server = std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            ["HTTP/1.1 200 OK\r\n\r\n", "HTTP/1.0 202 Accepted\r\n\r\nok"]
                .map(|response| respond(&mut socket, response).unwrap())
        });
        let request = Request::get(url).body(Full::new(Bytes::new())).unwrap();
        let response = send(request, &tls(None).unwrap(), proxy, 100).unwrap();
        assert_eq!(response, (StatusCode::ACCEPTED, b"ok".to_vec()));
        let [connect, get] = server.join().unwrap();
        assert!(connect.starts_with("CONNECT hook.invalid:80 "), "{connect}");
        assert!(connect.contains("Basic Yzpk") && !connect.contains("YTpi"), "{connect}");
        assert!(get.starts_with("GET /?x=1 ") && get.contains("host: hook.invalid"), "{get}");
        assert!(get.contains("Basic YTpi") && !get.contains("Yzpk"), "{get}");
    }
}
