//! Tests of buckets and their credentials, against fake servers.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService,
};
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use vltava_base::tasks;
use vltava_base::telemetry::metrics::StoreMetrics;
use vltava_client::http::outbound;
use vltava_metadata::config::store::Provider;
use vltava_remote::store::{CLUSTER, Store};

use super::{Keys, assert_fails, conformance};
use crate::object_store::bucket::Bucket;
use crate::object_store::http::Http;
use crate::object_store::{ObjectStores, StoreConfig, StoreUrl};

const KEYS: &str = "AWS_ACCESS_KEY_ID=CANARY_ID\n,AWS_SECRET_ACCESS_KEY=CANARY";
const SAS: &str = "AZURE_STORAGE_ACCOUNT_NAME=a,AZURE_STORAGE_SAS_TOKEN=sig=CANARY";

/// Sends the requests for all hosts to one server.
#[derive(Clone, Debug)]
struct Redirect(String);

impl HttpConnector for Redirect {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Redirect {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let url = format!("{}{}", self.0, request.uri().path_and_query().unwrap());
        *request.uri_mut() = url.parse().unwrap();
        let http = Http::new(outbound::tls(None).unwrap());
        http.call(request).await
    }
}

fn variables(text: &str) -> Vec<(String, String)> {
    let pairs = text.split(',').filter_map(|it| it.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn bucket(provider: Provider, environment: &str, server: &str) -> Bucket {
    let http = Redirect(server.to_owned());
    Bucket::new(provider, "b", String::new(), None, &variables(environment), http).unwrap()
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    (listener, url)
}

/// Starts a server that ends with the test, and returns its URL.
async fn serve(
    handle: impl Fn(&Parts, &str) -> Response<String> + Send + Sync + 'static,
) -> String {
    let (listener, url) = listen().await;
    let handle = Arc::new(handle);
    tasks::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let handle = handle.clone();
            let service = service_fn(move |request: Request<Incoming>| {
                let handle = handle.clone();
                async move {
                    let (head, body) = request.into_parts();
                    let body = body.collect().await?.to_bytes();
                    let response = handle(&head, &String::from_utf8_lossy(&body));
                    Ok::<_, hyper::Error>(response)
                }
            });
            let serving = http1::Builder::new().serve_connection(TokioIo::new(socket), service);
            tasks::spawn(async move { drop(serving.await) });
        }
    });
    url
}

fn response(status: u16, body: &str) -> Response<String> {
    Response::builder()
        .status(status)
        .header("content-length", body.len())
        .header("etag", "1")
        .header("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")
        .body(body.to_owned())
        .unwrap()
}

fn error(status: u16, code: &str) -> Response<String> {
    response(status, &format!("<Error><Code>{code}</Code><Token>CANARY</Token></Error>"))
}

/// A page of an S3 listing with at most one entry.
fn page(objects: &BTreeMap<String, String>, query: &str) -> String {
    let query = variables(&query.replace("%2F", "/").replace('&', ","));
    let query: BTreeMap<String, String> = query.into_iter().collect();
    let prefix = &query["prefix"];
    let after = query.get("continuation-token");
    let next = objects.keys().find(|key| key.starts_with(prefix) && Some(*key) > after);
    let Some(key) = next else { return String::new() };
    let entry = match key[prefix.len()..].split_once('/') {
        Some((child, _)) if query.contains_key("delimiter") => {
            format!("<CommonPrefixes><Prefix>{prefix}{child}/</Prefix></CommonPrefixes>")
        }
        _ => format!(
            "<Contents><Key>{key}</Key><Size>{}</Size>\
             <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>",
            objects[key].len()
        ),
    };
    format!("{entry}<NextContinuationToken>{key}</NextContinuationToken>")
}

fn s3(objects: &mut BTreeMap<String, String>, head: &Parts, body: &str) -> Response<String> {
    if let Some(query) = head.uri.query().filter(|it| it.contains("list-type")) {
        return response(
            200,
            &format!("<ListBucketResult>{}</ListBucketResult>", page(objects, query)),
        );
    }
    let key = head.uri.path().strip_prefix("/b/").unwrap();
    if head.method == "PUT" {
        objects.insert(key.to_owned(), body.to_owned());
        return response(200, "");
    }
    if head.method == "DELETE" && objects.remove(key).is_some() {
        return response(204, "");
    }
    let Some(object) = objects.get(key) else { return error(404, "NoSuchKey") };
    let Some(range) = head.headers.get("range") else { return response(200, object) };
    let (first, last) = range.to_str().unwrap()["bytes=".len()..].split_once('-').unwrap();
    let first = first.parse::<usize>().unwrap();
    let last = last.parse::<usize>().unwrap().min(object.len() - 1);
    if first > last {
        return error(416, "InvalidRange");
    }
    let mut part = response(206, &object[first..=last]);
    let range = format!("bytes {first}-{last}/{}", object.len());
    part.headers_mut().insert("content-range", range.parse().unwrap());
    part
}

#[tokio::test]
async fn bucket_conforms_and_resolves() {
    // The marker of a folder is not listed.
    let objects = Mutex::new(BTreeMap::from([("x/id/a/".to_owned(), String::new())]));
    let endpoint = Some(serve(move |head, body| s3(&mut objects.lock(), head, body)).await);
    let config = StoreConfig { endpoint, ..StoreConfig::default() };
    let stores = ObjectStores::with_variables(
        config,
        Keys::default(),
        StoreMetrics::default(),
        variables(KEYS),
    );
    let [root, url] = ["s3://b/x", "s3://b/x/id"].map(|it| it.parse::<StoreUrl>().unwrap());
    let store = stores.open(&url);
    conformance::check(&*store).await;
    assert_eq!(stores.resolve(&root).await, Ok(url));
    assert!(!format!("{store:?}").contains("CANARY"));
}

#[tokio::test]
async fn errors_name_their_cause_without_credentials() {
    for (status, code, cause) in [
        (403, "InvalidAccessKeyId", "the credentials are invalid"),
        (404, "NoSuchBucket", "the bucket in the URL does not exist"),
        (404, "sig=CANARY", "the URL or the endpoint is wrong"),
        (301, "PermanentRedirect", "AWS_REGION"),
        (507, "XMinioStorageFull", "the store is full"),
    ] {
        let server = serve(move |_, _| error(status, code)).await;
        for (provider, environment) in [(Provider::S3, KEYS), (Provider::Azure, SAS)] {
            let bucket = bucket(provider, environment, &server);
            assert_fails(bucket.get(CLUSTER, None).await, cause);
            assert_fails(bucket.put(CLUSTER, Bytes::new()).await, cause);
            assert_fails(bucket.list("a/").await, cause);
            assert_fails(bucket.delete(CLUSTER).await, cause);
        }
    }
}

#[tokio::test]
async fn transient_failure_is_retried() {
    let requests = AtomicUsize::new(0);
    let server = serve(move |_, body| match (requests.fetch_add(1, Ordering::Relaxed), body) {
        (1, "id") => response(200, ""),
        _ => error(503, "SlowDown"),
    });
    let bucket = bucket(Provider::S3, KEYS, &server.await);
    assert_eq!(bucket.put(CLUSTER, Bytes::from("id")).await, Ok(()));
}

#[tokio::test]
async fn put_has_the_checksum_that_object_lock_requires() {
    let server = serve(|head, _| match head.headers.get("x-amz-checksum-sha256") {
        Some(_) => response(200, ""),
        None => error(400, "InvalidRequest"),
    });
    let server = server.await;
    let without = format!("{KEYS},AWS_CHECKSUM_ALGORITHM=none");
    assert_eq!(bucket(Provider::S3, KEYS, &server).put(CLUSTER, Bytes::new()).await, Ok(()));
    let put = bucket(Provider::S3, &without, &server).put(CLUSTER, Bytes::new()).await;
    assert_fails(put, "InvalidRequest");
}

#[tokio::test(start_paused = true)]
async fn silent_server_times_out() {
    let (_listener, server) = listen().await;
    assert_fails(bucket(Provider::Azure, SAS, &server).head(CLUSTER).await, "network connection");
    let start = tokio::time::Instant::now();
    assert_fails(bucket(Provider::S3, "", &server).head(CLUSTER).await, "no credentials");
    assert!(start.elapsed().as_secs() < 10);
}

#[tokio::test]
async fn oversized_response_is_rejected() {
    let (listener, server) = listen().await;
    tasks::spawn(async move {
        let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
        while !lines.next_line().await.unwrap().unwrap().is_empty() {}
        let head = b"HTTP/1.1 200 OK\r\ncontent-length: 999999999999999\r\n\r\n";
        lines.get_mut().write_all(head).await.unwrap();
    });
    assert_fails(bucket(Provider::S3, KEYS, &server).get(CLUSTER, None).await, "the limit is");
}

#[tokio::test]
async fn connection_is_reused_until_the_server_closes_it() {
    let (listener, server) = listen().await;
    tasks::spawn(async move {
        for number in 1..=4 {
            let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
            for header in ["keep-alive", "close"] {
                while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
                let head = format!("HTTP/1.1 200 OK\r\nconnection: {header}\r\ncontent-length: 1");
                let _ =
                    lines.get_mut().write_all(format!("{head}\r\n\r\n{number}").as_bytes()).await;
            }
        }
    });
    let client = HttpClient::new(Http::new(outbound::tls(None).unwrap()));
    for connection in ["1", "1", "2", "2"] {
        let request = Request::get(&server).body(Bytes::new().into()).unwrap();
        let response = client.execute(request).await.unwrap();
        assert_eq!(response.into_body().bytes().await.unwrap(), connection);
    }
}

#[tokio::test]
async fn only_a_whole_object_may_be_large() {
    const BYTES: usize = 17 << 20;
    let server = serve(|_, _| response(200, &"x".repeat(BYTES))).await;
    for (provider, environment) in [(Provider::S3, KEYS), (Provider::Azure, SAS)] {
        let bucket = bucket(provider, environment, &server);
        assert_eq!(bucket.get(CLUSTER, None).await.unwrap().len(), BYTES);
        assert_fails(bucket.get(CLUSTER, Some(2..5)).await, "the limit is 3");
        assert_fails(bucket.list("a/").await, "the limit is 16777216");
    }
}

#[tokio::test]
async fn repeated_page_ends_a_listing() {
    const PAGE: &str =
        "<ListBucketResult><NextContinuationToken>a</NextContinuationToken></ListBucketResult>";
    let server = serve(|_, _| response(200, PAGE)).await;
    assert_fails(bucket(Provider::S3, KEYS, &server).list("a/").await, "repeats a page");
}

/// The token services of all providers, and an object that requires their token.
fn cloud(head: &Parts) -> Response<String> {
    let has_token = head.headers.values().any(|it| it.as_bytes().ends_with(b"ISSUED"));
    let body = match head.uri.path() {
        "/b/cluster" if has_token => "id",
        "/latest/api/token" => "session",
        "/latest/meta-data/iam/security-credentials/" => "role",
        "/latest/meta-data/iam/security-credentials/role" | "/pod" => {
            r#"{"AccessKeyId":"a","SecretAccessKey":"b","Token":"ISSUED","Expiration":"2099-01-01T00:00:00Z"}"#
        }
        "/" if head.uri.to_string().contains("WebIdentityToken=CANARY") => {
            "<Response><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>a</AccessKeyId>\
             <SecretAccessKey>b</SecretAccessKey><SessionToken>ISSUED</SessionToken>\
             <Expiration>2099-01-01T00:00:00Z</Expiration>\
             </Credentials></AssumeRoleWithWebIdentityResult></Response>"
        }
        path if path.ends_with("/token") => {
            r#"{"access_token":"ISSUED","expires_in":3600,"expires_on":"4070908800"}"#
        }
        _ => return error(403, "AccessDenied"),
    };
    response(200, body)
}

#[tokio::test]
async fn credentials_come_from_token_services() {
    let mut token = tempfile::NamedTempFile::new().unwrap();
    token.write_all(b"CANARY").unwrap();
    let rejecting = serve(|_, _| error(404, "NoSuchKey")).await;
    for (provider, environment, service) in [
        (Provider::S3, "", "/latest/api/token"),
        (Provider::S3, "AWS_ROLE_ARN=r,AWS_WEB_IDENTITY_TOKEN_FILE=$", "AssumeRole"),
        (
            Provider::S3,
            "AWS_CONTAINER_CREDENTIALS_FULL_URI=http://h/pod,AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=$",
            "/pod",
        ),
        (Provider::Google, "", "/token"),
        (Provider::Azure, "", "/metadata/identity/"),
        (
            Provider::Azure,
            "AZURE_CLIENT_ID=c,AZURE_TENANT_ID=t,AZURE_FEDERATED_TOKEN_FILE=$",
            "/t/oauth2/",
        ),
    ] {
        let environment = environment.replace('$', token.path().to_str().unwrap());
        let environment = format!("AZURE_STORAGE_ACCOUNT_NAME=a,{environment}");
        let (sender, urls) = std::sync::mpsc::channel();
        let server = serve(move |head, _| {
            sender.send(head.uri.to_string()).unwrap();
            cloud(head)
        });
        let read = bucket(provider, &environment, &server.await).get(CLUSTER, None).await;
        assert_eq!(read, Ok(Bytes::from("id")), "{provider:?} {environment}");
        assert_eq!(urls.try_iter().filter(|url| url.contains(service)).count(), 1, "{service}");
        let read = bucket(provider, &environment, &rejecting).get(CLUSTER, None).await;
        assert_fails(read, "no credentials");
    }
}

#[test]
fn invalid_credentials_are_not_quoted() {
    for (provider, environment) in [
        (Provider::S3, "AWS_ACCESS_KEY_ID=CANARY"),
        (Provider::Google, "GOOGLE_SERVICE_ACCOUNT_KEY=\"CANARY\""),
        (Provider::Azure, "AZURE_STORAGE_ACCOUNT_KEY=CANARY"),
    ] {
        let variables = variables(environment);
        let http = Redirect(String::new());
        assert_fails(
            Bucket::new(provider, "b", String::new(), None, &variables, http),
            "incomplete or invalid",
        );
    }
}
