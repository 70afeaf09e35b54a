//! A bucket of S3, GCS or Azure. The errors of `object_store` quote URLs, responses and files with
//! credentials, so their text is never used.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzure, MicrosoftAzureBuilder};
use object_store::client::HttpConnector;
use object_store::gcp::{GoogleCloudStorage, GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use tokio::time::Instant;
use vltava_metadata::config::store::Provider;
use vltava_remote::store::{NAME_BYTES_MAX, OBJECT_BYTES_MAX, Page, Store, StoreError};

use super::http::{BytesMax, Failure};
use super::{LISTED_MAX, failed};

const RETRIES_MAX: usize = 3;
/// No retry starts later than this after the first attempt.
const RETRY_TIMEOUT: Duration = Duration::from_secs(45);
/// Outside of a cloud, the address of the metadata service often does not respond at all.
const CREDENTIALS_TIMEOUT: Duration = Duration::from_secs(8);
const PAGES_MAX: usize = 10_000;
/// No page of a listing is requested later than this after the first one.
const LIST_TIMEOUT: Duration = Duration::from_hours(1);

pub(super) struct Bucket {
    provider: Provider,
    client: Box<dyn Client>,
    prefix: String,
}

impl Bucket {
    pub(super) fn new(
        provider: Provider,
        name: &str,
        prefix: String,
        endpoint: Option<&str>,
        variables: &[(String, String)],
        http: impl HttpConnector,
    ) -> Result<Self, StoreError> {
        let retry = RetryConfig {
            max_retries: RETRIES_MAX,
            retry_timeout: RETRY_TIMEOUT,
            ..RetryConfig::default()
        };
        let invalid = |_: object_store::Error| {
            no_credentials(provider, "the environment is incomplete or invalid")
        };
        let client: Box<dyn Client> = match provider {
            Provider::S3 => {
                // Not every compatible server can delete in bulk.
                let mut builder = AmazonS3Builder::new().with_disable_bulk_delete(true);
                // AWS requires a checksum in a bucket with Object Lock. The signature has this digest anyway.
                let mut checksum = "sha256";
                for (key, value) in
                    options(variables, &["AWS_"], AmazonS3ConfigKey::S3Endpoint, endpoint)
                {
                    match key {
                        AmazonS3ConfigKey::Checksum => checksum = value,
                        _ => builder = builder.with_config(key, value),
                    }
                }
                if checksum != "none" {
                    builder = builder.with_config(AmazonS3ConfigKey::Checksum, checksum);
                }
                builder = builder.with_bucket_name(name).with_retry(retry);
                Box::new(builder.with_http_connector(http).build().map_err(invalid)?)
            }
            Provider::Google => {
                let mut builder = GoogleCloudStorageBuilder::new();
                for (key, value) in
                    options(variables, &["GOOGLE_"], GoogleConfigKey::BaseUrl, endpoint)
                {
                    builder = builder.with_config(key, value);
                }
                builder = builder.with_bucket_name(name).with_retry(retry);
                Box::new(builder.with_http_connector(http).build().map_err(invalid)?)
            }
            Provider::Azure => {
                let mut builder = MicrosoftAzureBuilder::new();
                let starts = ["AZURE_", "IDENTITY_ENDPOINT"];
                for (key, value) in options(variables, &starts, AzureConfigKey::Endpoint, endpoint)
                {
                    builder = builder.with_config(key, value);
                }
                builder = builder.with_container_name(name).with_retry(retry);
                Box::new(builder.with_http_connector(http).build().map_err(invalid)?)
            }
        };
        Ok(Self { provider, client, prefix })
    }

    /// Fetches the credentials before a request does, so that an error can name them as its cause.
    async fn authenticate(&self) -> Result<(), StoreError> {
        let cause =
            match tokio::time::timeout(CREDENTIALS_TIMEOUT, self.client.authenticate()).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(error)) => cause_of(&error, "a token is unreadable or invalid"),
                Err(_) => "the metadata or token service does not respond".to_owned(),
            };
        Err(no_credentials(self.provider, &cause))
    }

    /// Authenticates, and returns the path of an object.
    async fn prepare(&self, name: &str) -> Result<Path, StoreError> {
        self.authenticate().await?;
        Path::parse(format!("{}{name}", self.prefix)).map_err(|_| failed("the path is invalid"))
    }

    /// Lists the objects under a prefix, or with a delimiter only the prefixes on the next level.
    async fn entries(
        &self,
        prefix: &str,
        delimiter: Option<&'static str>,
    ) -> Result<BTreeMap<String, u64>, StoreError> {
        let mut entries = BTreeMap::new();
        let mut token = None;
        let start = Instant::now();
        for _ in 0..PAGES_MAX {
            let page = self.page(prefix, delimiter, token).await?;
            entries.extend(page.objects);
            token = page.next;
            if token.is_none() {
                return Ok(entries);
            }
            if entries.len() > LISTED_MAX || start.elapsed() > LIST_TIMEOUT {
                break;
            }
        }
        Err(failed("the listing is too long"))
    }

    /// Returns one page of [`Self::entries`].
    async fn page(
        &self,
        prefix: &str,
        delimiter: Option<&'static str>,
        token: Option<String>,
    ) -> Result<Page, StoreError> {
        self.authenticate().await?;
        let prefix = format!("{}{prefix}", self.prefix);
        let options = PaginatedListOptions {
            delimiter: delimiter.map(Into::into),
            page_token: token.clone(),
            ..PaginatedListOptions::default()
        };
        let page = self.client.list_paginated(Some(prefix.as_str()), options).await;
        let PaginatedListResult { result, page_token } = page.map_err(|it| request_failed(&it))?;
        let next = page_token.filter(|it| !it.is_empty());
        if next.is_some() && next == token {
            return Err(failed("the server repeats a page of the listing"));
        }
        let listed: Vec<(String, u64)> = if delimiter.is_some() {
            result.common_prefixes.into_iter().map(|it| (it.to_string(), 0)).collect()
        } else {
            result.objects.into_iter().map(|it| (it.location.to_string(), it.size)).collect()
        };
        let mut objects = BTreeMap::new();
        for (path, size) in listed {
            let name = path.strip_prefix(&self.prefix).filter(|it| it.len() <= NAME_BYTES_MAX);
            objects.extend(name.map(|name| (name.to_owned(), size)));
        }
        Ok(Page { objects, next })
    }
}

#[async_trait]
impl Store for Bucket {
    async fn put(&self, name: &str, data: Bytes) -> Result<(), StoreError> {
        let path = self.prepare(name).await?;
        self.client.put(&path, data.into()).await.map(drop).map_err(|it| request_failed(&it))
    }

    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        let path = self.prepare(name).await?;
        let bytes = range.as_ref().map_or(u64::MAX, |it| it.end.saturating_sub(it.start));
        let mut options = GetOptions::new().with_range(range);
        options.extensions.insert(BytesMax(bytes.min(OBJECT_BYTES_MAX)));
        let object = self.client.get_opts(&path, options).await;
        let object = object.map_err(|it| object_error(name, &it))?;
        object.bytes().await.map_err(|it| request_failed(&it))
    }

    async fn head(&self, name: &str) -> Result<u64, StoreError> {
        let path = self.prepare(name).await?;
        Ok(self.client.head(&path).await.map_err(|it| object_error(name, &it))?.size)
    }

    async fn list(&self, prefix: &str) -> Result<BTreeMap<String, u64>, StoreError> {
        self.entries(prefix, None).await
    }

    async fn delete(&self, name: &str) -> Result<(), StoreError> {
        let path = self.prepare(name).await?;
        self.client.delete(&path).await.map_err(|it| object_error(name, &it))
    }

    async fn list_page(&self, prefix: &str, token: Option<String>) -> Result<Page, StoreError> {
        self.page(prefix, None, token).await
    }

    async fn children(&self, prefix: &str) -> Result<Vec<String>, StoreError> {
        let entries = self.entries(prefix, Some("/")).await?;
        Ok(entries.keys().filter_map(|it| it.strip_prefix(prefix)).map(str::to_owned).collect())
    }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bucket").finish_non_exhaustive()
    }
}

#[async_trait]
trait Client: ObjectStore + PaginatedListStore {
    /// Fetches the credentials, unless they are cached.
    async fn authenticate(&self) -> object_store::Result<()>;
}

#[async_trait]
impl Client for AmazonS3 {
    async fn authenticate(&self) -> object_store::Result<()> {
        self.credentials().get_credential().await.map(drop)
    }
}

#[async_trait]
impl Client for GoogleCloudStorage {
    async fn authenticate(&self) -> object_store::Result<()> {
        self.credentials().get_credential().await.map(drop)
    }
}

#[async_trait]
impl Client for MicrosoftAzure {
    async fn authenticate(&self) -> object_store::Result<()> {
        self.credentials().get_credential().await.map(drop)
    }
}

/// Returns the options in the variables whose names have one of the `starts`, and then the endpoint.
fn options<'a, K: FromStr>(
    variables: &'a [(String, String)],
    starts: &[&str],
    endpoint_key: K,
    endpoint: Option<&'a str>,
) -> Vec<(K, &'a str)> {
    variables
        .iter()
        .filter(|(name, _)| starts.iter().any(|start| name.starts_with(*start)))
        // A secret that was created from a file often ends in a newline.
        .filter_map(|(name, value)| {
            Some((name.to_ascii_lowercase().parse::<K>().ok()?, value.trim()))
        })
        .filter(|(_, value)| !value.is_empty())
        .chain(endpoint.map(|endpoint| (endpoint_key, endpoint)))
        .collect()
}

fn no_credentials(provider: Provider, cause: &str) -> StoreError {
    let remedy = match provider {
        Provider::S3 => "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or use an IAM role",
        Provider::Google => {
            "GOOGLE_APPLICATION_CREDENTIALS to a key file, or attach a service account"
        }
        Provider::Azure => {
            "AZURE_STORAGE_ACCOUNT_NAME, with AZURE_STORAGE_ACCOUNT_KEY or a managed identity"
        }
    };
    failed(format!("there are no credentials (set {remedy}): {cause}"))
}

fn object_error(name: &str, error: &object_store::Error) -> StoreError {
    match error {
        object_store::Error::NotFound { .. } => StoreError::NotFound(name.to_owned()),
        _ => request_failed(error),
    }
}

fn request_failed(error: &object_store::Error) -> StoreError {
    failed(cause_of(error, "the response is unexpected; check the endpoint and the permissions"))
}

/// Returns the transport's description of an error, or `otherwise` if the transport has succeeded.
fn cause_of(mut error: &(dyn Error + 'static), otherwise: &str) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.downcast_ref::<Failure>().map_or_else(|| otherwise.to_owned(), Failure::to_string)
}
