//! The static files of the console, embedded in the binary. They load nothing from other hosts, which a
//! content security policy enforces.

use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use vltava_protocol::record::Codec;
use vltava_protocol::record::compression::compress;

/// Allows scripts and requests of this host only. No frames, no forms, nothing inline.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";
const IMAGE: &str = "image/svg+xml";

/// Path, type and content.
type File = (&'static str, &'static str, &'static [u8]);

macro_rules! file {
    ($name:literal, $kind:expr) => {
        (concat!("/console/", $name), $kind, include_bytes!(concat!("web/", $name)))
    };
}

const FILES: &[File] = &[
    ("/", HTML, include_bytes!("web/index.html")),
    file!("actions.js", SCRIPT),
    file!("app.js", SCRIPT),
    file!("cluster.js", SCRIPT),
    file!("dom.js", SCRIPT),
    file!("find.js", SCRIPT),
    file!("flow.js", SCRIPT),
    file!("groups.js", SCRIPT),
    file!("history.js", SCRIPT),
    file!("icon.svg", IMAGE),
    file!("jump.js", SCRIPT),
    file!("login.js", SCRIPT),
    file!("now.js", SCRIPT),
    file!("parts.js", SCRIPT),
    file!("pipelines.js", SCRIPT),
    file!("style.css", STYLE),
    file!("topics.js", SCRIPT),
    file!("words.js", SCRIPT),
];

/// A file, ready to send.
struct Asset {
    kind: &'static str,
    content: &'static [u8],
    compressed: Vec<u8>,
    /// Changes with the content.
    tag: String,
}

impl Asset {
    fn of((_, kind, content): File) -> Self {
        let mut compressed = Vec::new();
        compress(Codec::Gzip, Some(9), content, &mut compressed).expect("a vector takes all");
        let tag = format!("\"{:08x}-{:x}\"", crc32fast::hash(content), content.len());
        Self { kind, content, compressed, tag }
    }

    fn answer(&self, asked: &HeaderMap) -> Response {
        let says = |name: HeaderName, word: &str| {
            let value = asked.get(name).and_then(|value| value.to_str().ok());
            value.is_some_and(|value| value.contains(word))
        };
        let mut headers = HeaderMap::new();
        let tag = HeaderValue::from_str(&self.tag).expect("digits and quotes");
        headers.insert(header::ETAG, tag);
        headers.insert(header::VARY, HeaderValue::from_static("accept-encoding"));
        if says(header::IF_NONE_MATCH, &self.tag) {
            return (StatusCode::NOT_MODIFIED, headers).into_response();
        }
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(self.kind));
        if says(header::ACCEPT_ENCODING, "gzip") {
            headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            return (headers, self.compressed.clone()).into_response();
        }
        (headers, self.content).into_response()
    }
}

/// `/` and what it loads.
pub(super) fn pages() -> Router {
    let mut pages = Router::new();
    for file in FILES {
        // Compressed at the first request.
        let sent: Arc<OnceLock<Asset>> = Arc::default();
        let page = move |headers: HeaderMap| async move {
            sent.get_or_init(|| Asset::of(*file)).answer(&headers)
        };
        pages = pages.route(file.0, get(page));
    }
    pages.layer(from_fn(guarded))
}

/// Adds security headers, so that browsers do no more with a response than the page needs.
pub(super) async fn guarded(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-cache"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    /// So that the page loads quickly on slow connections, too.
    const COMPRESSED_BYTES_MAX: usize = 40 << 10;

    #[test]
    fn the_page_is_small() {
        let sizes: Vec<_> =
            FILES.iter().map(|it| (it.0, Asset::of(*it).compressed.len())).collect();
        let sum: usize = sizes.iter().map(|(_, size)| size).sum();
        assert!(sum <= COMPRESSED_BYTES_MAX, "{sum} bytes: {sizes:?}");
    }

    #[test]
    fn all_that_a_script_imports_is_served() {
        for (path, _, content) in FILES.iter().filter(|it| it.1 == SCRIPT) {
            let text = std::str::from_utf8(content).unwrap();
            for import in text.split(" from \"./").skip(1) {
                let name = format!("/console/{}", import.split('"').next().unwrap());
                assert!(FILES.iter().any(|it| it.0 == name), "{path} imports {name}");
            }
        }
    }

    /// Text of records and names must not become markup or script.
    #[test]
    fn the_page_knows_no_way_from_text_to_markup() {
        for (path, _, content) in FILES {
            let text = std::str::from_utf8(content).unwrap();
            for way in
                ["innerHTML", "outerHTML", "insertAdjacent", "document.write", "eval(", "srcdoc"]
            {
                assert!(!text.contains(way), "{path}: {way}");
            }
            assert!(!text.contains("<script>") && !text.contains("style=\""), "{path}: inline");
        }
    }

    #[test]
    fn a_file_that_is_known_is_not_sent_again() {
        let sent = Asset::of(FILES[0]);
        let mut asked = HeaderMap::new();
        assert_eq!(sent.answer(&asked).status(), StatusCode::OK);
        asked.insert(header::IF_NONE_MATCH, sent.tag.parse().unwrap());
        assert_eq!(sent.answer(&asked).status(), StatusCode::NOT_MODIFIED);
        asked.insert(header::IF_NONE_MATCH, "\"0-0\"".parse().unwrap());
        asked.insert(header::ACCEPT_ENCODING, "br, gzip".parse().unwrap());
        let answer = sent.answer(&asked);
        assert_eq!(answer.headers()[header::CONTENT_ENCODING], "gzip");
    }
}
