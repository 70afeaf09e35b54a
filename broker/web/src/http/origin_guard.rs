//! Rejects requests from foreign web pages.
//!
//! Any page in an operator's browser can send requests to a listener. It need not read the response: the
//! status and the duration of a search reveal the records. So a request is rejected before it is routed.
//!
//! | what the page does | what reveals it |
//! | --- | --- |
//! | sends a change, a CORS request or a WebSocket handshake | `Origin` |
//! | sends a GET without CORS, as for an image, a frame or a window | `Sec-Fetch-Site` |
//! | the same over plain HTTP to another machine, without `Sec-Fetch-Site` | the lack of our `Referer` |
//! | points its own name at this address (DNS rebinding) | `Host` |
//!
//! Other clients send none of a browser's headers, and may use any name for a listener that is not bound to
//! loopback. There, a rebinding page passes as one of them if the browser lets it replace `User-Agent` in a
//! GET. Only TLS or logins prevent that.
//!
//! The operator owns the name in `console.url`, so no page can rebind it. Under that name, only pages of
//! exactly that origin are our own. `X-Forwarded-Host` is never trusted, since a rebinding page can set it.
//! A proxy that replaces `Host` hides rebinding, so the console must not work behind one.
//!
//! A plain form sends no `Origin` in old browsers, so whatever changes something must also insist on a
//! content type that no form can send.

use std::net::IpAddr;

use axum::http::{HeaderMap, Method, Request, header};
use vltava_metadata::config::console_url::ConsoleUrl;

/// The pages that other sites may link to. They take no parameters and contain no records.
const LINK_TARGETS: [&str; 5] = ["/", "/health", "/ready", "/metrics", "/openapi.json"];

const FOREIGN_HOST: &str = "the Host header does not name this machine: \
    for a console behind a reverse proxy, set console.url";
const FOREIGN_PAGE: &str = "requests from other web pages are rejected";
const UNKNOWN_PAGE: &str = "this request may come from another web page: \
    use HTTPS, localhost, or a client that is not a browser";
const UNKNOWN_HOST: &str = "this host name may belong to another web page: \
    in a browser, use HTTPS or the IP address, enable logins, or set console.url";

/// What a listener offers to a client without a login, and thus to a page that uses DNS rebinding.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Exposure {
    /// Only what an ACL grants to `User:ANONYMOUS`.
    Nothing,
    /// Statistics and changes, but no records.
    Changes,
    /// Records or schemas, and changes.
    Everything,
}

/// Why a request is rejected, if it is. `is_local` is whether the listener is bound to loopback, and
/// `proxied` is its address behind a reverse proxy.
pub(super) fn rejection<B>(
    is_local: bool,
    exposure: Exposure,
    proxied: Option<&ConsoleUrl>,
    request: &Request<B>,
) -> Option<&'static str> {
    let headers = request.headers();
    // HTTP/1.0 probes may send no Host; browsers always do.
    let host = text(headers, "host").unwrap_or("localhost");
    let proxied = proxied.filter(|url| url.has_host(host));
    let is_configured = proxied.is_some();
    if is_local && !is_loopback(host) && !is_configured {
        return Some(FOREIGN_HOST);
    }
    let is_own = |name: &str| {
        let Some(page) = text(headers, name) else { return false };
        let Some(url) = proxied else { return host_of(page) == Some(host) };
        let rest = page.strip_prefix(url.origin.as_str());
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let has_origin = headers.contains_key(header::ORIGIN);
    if has_origin && !is_own("origin") {
        return Some(FOREIGN_PAGE);
    }
    let is_get = *request.method() == Method::GET;
    let path = request.uri().path();
    let is_link_target = is_get && LINK_TARGETS.contains(&path);
    // Browsers send this header only over HTTPS and to loopback, where no page can rebind a name.
    if let Some(site) = headers.get("sec-fetch-site") {
        // A prefetch that a page has asked for may claim to come from the user.
        let is_from_user = site == "none" && !headers.contains_key("sec-purpose");
        let is_link = is_link_target && text(headers, "sec-fetch-dest") == Some("document");
        return (site != "same-origin" && !is_from_user && !is_link).then_some(FOREIGN_PAGE);
    }
    // Every browser names Gecko. `Mozilla` would also match PowerShell.
    let is_browser = text(headers, "user-agent").is_some_and(|agent| agent.contains("Gecko"));
    if !is_browser && !has_origin {
        return None;
    }
    let is_exposed = match exposure {
        Exposure::Nothing => false,
        Exposure::Changes => !is_get,
        // A health check may send a browser's `User-Agent`. The console would be blank without its
        // scripts, so `/` shows the reason instead.
        Exposure::Everything => !is_link_target || path == "/",
    };
    if is_exposed && is_domain(host) && !is_configured {
        return Some(UNKNOWN_HOST);
    }
    // A page can omit its `Referer`, but cannot forge it.
    (!has_origin && !is_own("referer") && !is_link_target).then_some(UNKNOWN_PAGE)
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// The host and the port of a URL.
fn host_of(url: &str) -> Option<&str> {
    url.split_once("://")?.1.split('/').next()
}

/// The name or the address in a `Host` header, without port and brackets.
pub(crate) fn name_of(host: &str) -> &str {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|digit| digit.is_ascii_digit()) => name,
        _ => host,
    };
    name.trim_start_matches('[').trim_end_matches(']')
}

fn is_loopback(host: &str) -> bool {
    let name = name_of(host);
    name.eq_ignore_ascii_case("localhost") || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Whether `host` is a name that anybody could have registered.
fn is_domain(host: &str) -> bool {
    let name = name_of(host);
    name.contains('.') && name.parse::<IpAddr>().is_err()
}

#[cfg(test)]
mod tests {
    use super::Exposure::{Changes, Everything, Nothing};
    use super::*;

    const BROWSER: (&str, &str) = ("user-agent", "Mozilla/5.0 (KHTML, like Gecko) Chrome/156.0");

    fn request(line: &str, host: &str, headers: &[(&str, &str)]) -> Request<()> {
        let (method, path) = line.split_once(' ').unwrap();
        let mut request = Request::builder().method(method).uri(path).header("host", host);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap()
    }

    #[test]
    fn loopback_listener_accepts_only_its_own_names() {
        let check = |host: &str| rejection(true, Everything, None, &request("GET /", host, &[]));
        for host in ["localhost:9644", "127.0.0.1:9644", "[::1]:9644", "[::1]"] {
            assert_eq!(check(host), None, "{host}");
        }
        for host in ["evil.example:9644", "10.0.0.1", "0.0.0.0:9644", ""] {
            assert_eq!(check(host), Some(FOREIGN_HOST), "{host}");
        }
        assert_eq!(rejection(true, Everything, None, &Request::new(())), None);
    }

    #[test]
    fn foreign_pages_can_only_link_to_a_listener() {
        let site = |site: &'static str| ("sec-fetch-site", site);
        let (window, frame) = (("sec-fetch-dest", "document"), ("sec-fetch-dest", "iframe"));
        for (line, headers, expected) in [
            ("GET /topics", &[site("same-origin")][..], None),
            ("GET /topics", &[site("none")], None),
            ("GET /topics", &[site("none"), ("sec-purpose", "prefetch")], Some(FOREIGN_PAGE)),
            ("GET /topics", &[site("same-site")], Some(FOREIGN_PAGE)),
            ("GET /topics", &[site("cross-site"), window], Some(FOREIGN_PAGE)),
            ("GET /", &[site("cross-site"), window], None),
            ("GET /", &[site("cross-site"), frame], Some(FOREIGN_PAGE)),
            ("POST /", &[site("cross-site"), window], Some(FOREIGN_PAGE)),
            ("POST /sql", &[("origin", "http://node:9644")], None),
            ("POST /sql", &[("origin", "http://node:3000")], Some(FOREIGN_PAGE)),
            ("POST /sql", &[("origin", "null")], Some(FOREIGN_PAGE)),
            ("GET /", &[BROWSER], None),
            ("GET /topics", &[BROWSER], Some(UNKNOWN_PAGE)),
            ("GET /topics", &[BROWSER, ("referer", "http://node:9644/")], None),
            ("GET /topics", &[BROWSER, ("referer", "http://evil/node:9644")], Some(UNKNOWN_PAGE)),
            // The `fetch` of Node.js.
            ("GET /topics", &[("user-agent", "node"), ("sec-fetch-mode", "cors")], None),
        ] {
            let request = request(line, "node:9644", headers);
            assert_eq!(
                rejection(false, Everything, None, &request),
                expected,
                "{line} {headers:?}"
            );
        }
    }

    #[test]
    fn only_the_configured_origin_is_accepted_behind_a_proxy() {
        let url = ConsoleUrl::parse("http://ops.example:8080/vltava/");
        let from = |page: &'static str| [BROWSER, ("origin", page)];
        let after = |page: &'static str| [BROWSER, ("referer", page)];
        let forwarded = [BROWSER, ("x-forwarded-host", "ops.example:8080")];
        for (host, headers, expected) in [
            ("ops.example:8080", from("http://ops.example:8080"), None),
            ("ops.example", from("http://ops.example:8080"), None),
            ("127.0.0.1:9644", from("http://ops.example:8080"), Some(FOREIGN_PAGE)),
            ("localhost:9644", from("http://localhost:9644"), None),
            ("ops.example", after("http://ops.example:8080/vltava/"), None),
            ("ops.example", from("http://ops.example"), Some(FOREIGN_PAGE)),
            ("ops.example", from("https://ops.example:8080"), Some(FOREIGN_PAGE)),
            ("ops.example", after("http://ops.example:8080@evil.example/"), Some(UNKNOWN_PAGE)),
            ("ops.example", [BROWSER, ("sec-fetch-site", "same-site")], Some(FOREIGN_PAGE)),
            ("127.0.0.1:9644", after("http://evil.example:8080/"), Some(UNKNOWN_PAGE)),
            ("evil.example:8080", forwarded, Some(FOREIGN_HOST)),
        ] {
            let request = request("GET /topics", host, &headers);
            let rejection = rejection(true, Everything, url.as_ref(), &request);
            assert_eq!(rejection, expected, "{host} {headers:?}");
        }
    }

    #[test]
    fn rebinding_gives_neither_records_nor_changes() {
        let (name, address) = ("a.example", "10.0.0.1");
        let page = [BROWSER, ("referer", "http://a.example/")];
        let origin = [("origin", "http://a.example")];
        for (exposure, line, host, headers, expected) in [
            (Everything, "GET /topics", name, &page[..], Some(UNKNOWN_HOST)),
            (Everything, "GET /topics", name, &[BROWSER, ("sec-fetch-site", "same-origin")], None),
            (Everything, "POST /topics/a", name, &[("user-agent", "curl/8.5.0")], None),
            (Everything, "GET /", name, &[BROWSER], Some(UNKNOWN_HOST)),
            (Everything, "GET /", address, &[BROWSER], None),
            (Everything, "GET /health", name, &[BROWSER], None),
            (Changes, "GET /pipelines", name, &page, None),
            (Changes, "POST /pipelines/a/reset", name, &origin, Some(UNKNOWN_HOST)),
            (Nothing, "POST /console/api/login", name, &origin, None),
        ] {
            let request = request(line, host, headers);
            assert_eq!(rejection(false, exposure, None, &request), expected, "{exposure:?} {line}");
        }
    }
}
