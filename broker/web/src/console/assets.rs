//! The static files of the console, embedded in the binary. They load nothing from other hosts, which a
//! content security policy enforces.

use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::map_response;
use axum::response::{IntoResponse, Response};
use vltava_protocol::record::Codec;
use vltava_protocol::record::compression::compress;

use crate::http::routing::get;

/// Allows scripts and requests of this host only. No frames, no forms, nothing inline.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";
const IMAGE: &str = "image/svg+xml";

/// Path, type and content.
type File = (&'static str, &'static str, &'static [u8]);

/// The files of `ui/`, as `build.rs` lists them.
const FILES: &[File] = include!(concat!(env!("OUT_DIR"), "/ui_files.rs"));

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
        compress(Codec::Gzip, Some(9), content, &mut compressed)
            .expect("writing to a vector cannot fail");
        let tag = format!("\"{:08x}-{:x}\"", crc32fast::hash(content), content.len());
        Self { kind, content, compressed, tag }
    }

    fn respond(&self, request: &HeaderMap) -> Response {
        let has = |name: HeaderName, token: &str| {
            let value = request.get(name).and_then(|value| value.to_str().ok());
            value.is_some_and(|value| value.contains(token))
        };
        let mut headers = HeaderMap::new();
        let tag = HeaderValue::from_str(&self.tag).expect("a tag is ASCII");
        headers.insert(header::ETAG, tag);
        headers.insert(header::VARY, HeaderValue::from_static("accept-encoding"));
        if has(header::IF_NONE_MATCH, &self.tag) {
            return (StatusCode::NOT_MODIFIED, headers).into_response();
        }
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(self.kind));
        if has(header::ACCEPT_ENCODING, "gzip") {
            headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            return (headers, self.compressed.clone()).into_response();
        }
        (headers, self.content).into_response()
    }
}

/// `/` and what it loads.
pub(super) fn routes() -> Router {
    let mut routes = Router::new();
    for file in FILES {
        // Compressed at the first request.
        let asset: Arc<OnceLock<Asset>> = Arc::default();
        let handler = move |headers: HeaderMap| async move {
            asset.get_or_init(|| Asset::of(*file)).respond(&headers)
        };
        routes = routes.route(file.0, get(handler));
    }
    routes.layer(map_response(add_security_headers))
}

/// Adds security headers, so that browsers do no more with a response than the page needs.
pub(super) async fn add_security_headers(mut response: Response) -> Response {
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // Over plain HTTP, the listener recognizes the requests of the console by their `Referer`.
        (header::REFERRER_POLICY, "same-origin"),
        // A page that opens the console must not keep its window, with which it could start searches.
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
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
    const COMPRESSED_BYTES_MAX: usize = 160 << 10;

    #[test]
    fn compressed_assets_fit_the_size_limit() {
        let sizes: Vec<_> =
            FILES.iter().map(|it| (it.0, Asset::of(*it).compressed.len())).collect();
        let sum: usize = sizes.iter().map(|(_, size)| size).sum();
        assert!(sum <= COMPRESSED_BYTES_MAX, "{sum} bytes: {sizes:?}");
    }

    /// The path that `relative` means in the file at `path`.
    fn resolve(path: &str, relative: &str) -> String {
        let mut parts: Vec<_> = path.split('/').collect();
        parts.pop();
        for part in relative.split('/') {
            match part {
                "." => {}
                ".." => parts.truncate(parts.len() - 1),
                name => parts.push(name),
            }
        }
        parts.join("/")
    }

    #[test]
    fn every_imported_script_is_served() {
        for (path, _, content) in FILES.iter().filter(|it| it.1 == SCRIPT) {
            let text = std::str::from_utf8(content).unwrap();
            for import in text.split(" from \"").skip(1).filter(|it| it.starts_with('.')) {
                let name = resolve(path, import.split('"').next().unwrap());
                assert!(FILES.iter().any(|it| it.0 == name), "{path} imports {name}");
            }
        }
    }

    /// Text of records and names must not become markup or script.
    #[test]
    fn assets_never_turn_text_into_markup() {
        for (path, _, content) in FILES {
            let text = std::str::from_utf8(content).unwrap();
            for sink in
                ["innerHTML", "outerHTML", "insertAdjacent", "document.write", "eval(", "srcdoc"]
            {
                assert!(!text.contains(sink), "{path}: {sink}");
            }
            assert!(!text.contains("<script>") && !text.contains("style=\""), "{path}: inline");
        }
    }

    #[test]
    fn cached_file_is_not_sent_again() {
        let asset = Asset::of(FILES[0]);
        let mut request = HeaderMap::new();
        assert_eq!(asset.respond(&request).status(), StatusCode::OK);
        request.insert(header::IF_NONE_MATCH, asset.tag.parse().unwrap());
        assert_eq!(asset.respond(&request).status(), StatusCode::NOT_MODIFIED);
        request.insert(header::IF_NONE_MATCH, "\"0-0\"".parse().unwrap());
        request.insert(header::ACCEPT_ENCODING, "br, gzip".parse().unwrap());
        let response = asset.respond(&request);
        assert_eq!(response.headers()[header::CONTENT_ENCODING], "gzip");
    }
}
