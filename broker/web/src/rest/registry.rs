//! The API of Confluent's Schema Registry, on top of [`Schemas`](vltava_access::schemas::Schemas).
//!
//! ```text
//! route ─> content types ─> login ─> body ─> handler ─> response
//! ```
//!
//! Its clients differ, so it is as lenient as Confluent's: unknown fields and parameters are ignored, and
//! so is a `/` at the end of a path. Every path may begin with `/contexts/NAME`. That is why it has a router
//! of its own.

use std::pin::Pin;

use axum::extract::{FromRequestParts, Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use percent_encoding::percent_decode_str;

use self::call::Call;
use super::error::RestError;
use super::{Api, content_type};
use crate::http::admission::Turn;

mod call;
mod schemas;
mod settings;
mod shown;
mod subjects;

/// The types of bodies. The first one is preferred.
const TYPES: [&str; 3] = [
    "application/vnd.schemaregistry.v1+json",
    "application/vnd.schemaregistry+json",
    "application/json",
];

/// The body of a response; empty for 204.
type RestResult = Result<Vec<u8>, RestError>;
type Handler = for<'a> fn(&'a Call) -> Pin<Box<dyn Future<Output = RestResult> + Send + 'a>>;

macro_rules! routes {
    ($($route:literal => $handler:path,)*) => { &[$(($route, |call| Box::pin($handler(call))),)*] };
}

/// A test compares them with `openapi.json`.
pub(super) const ROUTES: &[(&str, Handler)] = routes! {
    "GET /" => settings::root,
    "GET /associations/resources/{namespace}/{topic}" => settings::associations,
    "POST /compatibility/subjects/{subject}/versions" => subjects::check,
    "POST /compatibility/subjects/{subject}/versions/{version}" => subjects::check,
    "GET /config" => settings::config,
    "PUT /config" => settings::set_config,
    "DELETE /config" => settings::delete_config,
    "GET /config/{subject}" => settings::config,
    "PUT /config/{subject}" => settings::set_config,
    "DELETE /config/{subject}" => settings::delete_config,
    "GET /contexts" => settings::contexts,
    "DELETE /contexts/{context}" => settings::delete_context,
    "GET /mode" => settings::mode,
    "PUT /mode" => settings::set_mode,
    "DELETE /mode" => settings::delete_mode,
    "GET /mode/{subject}" => settings::mode,
    "PUT /mode/{subject}" => settings::set_mode,
    "DELETE /mode/{subject}" => settings::delete_mode,
    "GET /schemas" => schemas::all,
    "GET /schemas/guids/{guid}" => schemas::schema,
    "GET /schemas/guids/{guid}/ids" => schemas::ids,
    "GET /schemas/ids/{id}" => schemas::schema,
    "GET /schemas/ids/{id}/schema" => schemas::text,
    "GET /schemas/ids/{id}/subjects" => schemas::subjects,
    "GET /schemas/ids/{id}/versions" => schemas::versions,
    "GET /schemas/types" => schemas::types,
    "GET /subjects" => subjects::all,
    "POST /subjects/{subject}" => subjects::lookup,
    "DELETE /subjects/{subject}" => subjects::delete,
    "GET /subjects/{subject}/metadata" => subjects::version_with,
    "GET /subjects/{subject}/versions" => subjects::versions,
    "POST /subjects/{subject}/versions" => subjects::register,
    "GET /subjects/{subject}/versions/{version}" => subjects::version,
    "DELETE /subjects/{subject}/versions/{version}" => subjects::delete,
    "GET /subjects/{subject}/versions/{version}/referencedby" => subjects::referenced_by,
    "GET /subjects/{subject}/versions/{version}/schema" => subjects::text,
    "GET /v1/metadata/deployment" => settings::deployment,
    "GET /v1/metadata/id" => settings::cluster,
    "GET /v1/metadata/version" => settings::version,
};

/// The route of a request.
struct Routed {
    handler: Handler,
    /// The name after `/contexts/`, if the path continues.
    context: Option<String>,
    /// The segments of the path, by their names in the route.
    segments: Vec<(&'static str, String)>,
}

/// Responds to any request.
pub(super) async fn serve(State(api): State<Api>, request: Request) -> Response {
    let accepted = accepted(request.headers());
    let mut response = respond(&api, request, accepted.is_some()).await.into_response();
    let status = response.status();
    let headers = response.headers_mut();
    if status == StatusCode::UNAUTHORIZED {
        headers
            .insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"vltava\""));
    }
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(accepted.unwrap_or(TYPES[0])));
    response
}

async fn respond(api: &Api, request: Request, is_accepted: bool) -> Result<Response, RestError> {
    let (mut parts, body) = request.into_parts();
    let Routed { handler, context, segments } = route(&parts.method, parts.uri.path())?;
    let has_body = matches!(parts.method, Method::POST | Method::PUT);
    // A form always has a type, and none of these.
    let given = content_type(&parts.headers).to_ascii_lowercase();
    if has_body && !TYPES.contains(&&*given) && !["", "application/octet-stream"].contains(&&*given)
    {
        return Err(RestError::unsupported_type());
    }
    if !is_accepted {
        return Err(RestError::new(StatusCode::NOT_ACCEPTABLE, "HTTP 406 Not Acceptable"));
    }
    let api = Api::from_request_parts(&mut parts, api).await?;
    let mut incoming = api.incoming(body);
    let body = if has_body { incoming.whole().await? } else { Bytes::new() };
    api.usage.keep_turn(&api.access, Turn::Page).await?;
    let call = Call::new(api, &parts, context.as_deref(), segments, body)?;
    let json = handler(&call).await?;
    let status = if json.is_empty() { StatusCode::NO_CONTENT } else { StatusCode::OK };
    Ok((status, call.api.reserve(json.len()).await?.body(json)).into_response())
}

fn route(method: &Method, path: &str) -> Result<Routed, RestError> {
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };
    let decoded = |segment: &str| {
        let text = percent_decode_str(segment).decode_utf8().map(String::from);
        text.map_err(|_| RestError::new(StatusCode::BAD_REQUEST, "the path is not UTF-8"))
    };
    // Only at its ends: without an empty subject in the middle, a path would name something else.
    let given: Vec<_> = path.trim_matches('/').split('/').collect();
    let (context, given) = match &given[..] {
        ["contexts", context, rest @ ..] if !rest.is_empty() => (Some(decoded(context)?), rest),
        all => (None, all),
    };
    let mut error = RestError::path_not_found();
    for (route, handler) in ROUTES {
        let (its_method, pattern) = route.split_once(" /").expect("it has a method and a path");
        let pairs = pattern.split('/').zip(given);
        let fits = |(name, given): (&str, &&str)| {
            name == *given || (name.starts_with('{') && !given.is_empty())
        };
        if pattern.split('/').count() != given.len() || !pairs.clone().all(fits) {
            continue;
        }
        if its_method == method {
            let named = pairs.filter(|(name, _)| name.starts_with('{'));
            let named = named.map(|(name, it)| Ok((name.trim_matches(['{', '}']), decoded(it)?)));
            let segments = named.collect::<Result<_, RestError>>()?;
            return Ok(Routed { handler: *handler, context, segments });
        }
        error = RestError::method_not_allowed();
    }
    Err(error)
}

/// The type of the response, unless the client accepts none.
fn accepted(headers: &HeaderMap) -> Option<&'static str> {
    let values = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let ranges = values.flat_map(|value| value.split(',')).filter_map(|it| it.split(';').next());
    let ranges: Vec<_> = ranges.map(str::trim).filter(|range| !range.is_empty()).collect();
    let has = |wanted: &&str| ranges.iter().any(|range| range.eq_ignore_ascii_case(wanted));
    let takes_any = ranges.is_empty() || ["*", "*/*", "application/*"].iter().any(has);
    TYPES.into_iter().find(has).or(takes_any.then_some(TYPES[0]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_decoded_and_routed() {
        for (line, expected) in [
            ("GET /", Ok("None []")),
            ("HEAD //subjects/", Ok("None []")),
            ("POST /subjects/a%2Fb+%20c/versions/", Ok(r#"None [("subject", "a/b+ c")]"#)),
            ("GET /contexts/.eu/schemas/ids/7", Ok(r#"Some(".eu") [("id", "7")]"#)),
            ("DELETE /contexts/.eu", Ok(r#"None [("context", ".eu")]"#)),
            ("POST /subjects//versions", Err(404)),
            ("GET /subjects/a/versions/1/more", Err(404)),
            ("PUT /subjects/a", Err(405)),
            ("GET /subjects/%ff/versions", Err(400)),
        ] {
            let (method, path) = line.split_once(' ').unwrap();
            let routed = route(&method.parse().unwrap(), path).map_err(|error| error.code);
            let routed = routed.map(|it| format!("{:?} {:?}", it.context, it.segments));
            assert_eq!(routed, expected.map(String::from), "{line}");
        }
    }

    #[test]
    fn response_has_a_type_that_the_client_accepts() {
        assert_eq!(accepted(&HeaderMap::new()), Some(TYPES[0]));
        for (accept, expected) in [
            ("text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2", Some(TYPES[0])),
            ("application/json, application/vnd.schemaregistry.v1+json", Some(TYPES[0])),
            ("Application/JSON; charset=utf-8, */*", Some("application/json")),
            ("*", Some(TYPES[0])),
            ("text/html", None),
        ] {
            let headers = [(header::ACCEPT, accept.parse().unwrap())].into_iter().collect();
            assert_eq!(accepted(&headers), expected, "{accept}");
        }
    }
}
