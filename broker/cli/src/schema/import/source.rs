//! Reads another registry through Confluent's HTTP API.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use vltava_access::schemas::{Config, Definition, Mode};
use vltava_client::http::{self, HttpResponse, percent_encoded};
use vltava_client::security::ClientSecurity;
use vltava_client::waiting::Wait;
use vltava_findings::text::excerpt;

use super::super::registry::ALL_CONTEXTS;
use super::{Subject, Version};
use crate::CommandError;

/// The statuses after which Confluent's own clients retry.
const TRANSIENT: [u16; 6] = [408, 429, 500, 502, 503, 504];

/// The other registry.
pub(super) struct Source {
    /// Without a slash at its end.
    url: String,
    security: ClientSecurity,
    timeout: Duration,
}

#[derive(Deserialize)]
struct VersionBody {
    id: u32,
    #[serde(flatten)]
    definition: Definition,
}

#[derive(Deserialize)]
struct ModeBody {
    mode: String,
}

#[derive(Deserialize)]
struct ErrorBody {
    message: String,
}

impl Source {
    /// `config` is a properties file with the login and the certificates.
    pub(super) fn new(
        url: &str,
        config: Option<&Path>,
        timeout: Duration,
    ) -> Result<Self, CommandError> {
        let wrong = |reason: &str| Err(CommandError::Usage(reason.to_owned()));
        let Some((scheme @ ("http" | "https"), rest)) = url.split_once("://") else {
            return wrong("the URL of the registry must begin with http:// or https://");
        };
        if rest.contains('@') {
            return wrong(
                "put the login into --other-config, as basic.auth.user.info=USER:PASSWORD",
            );
        }
        let what = config.map_or_else(String::new, |path| path.display().to_string());
        let text = config.map(std::fs::read_to_string).transpose();
        let text = text.map_err(|error| CommandError::Io { what: what.clone(), error })?;
        let security = ClientSecurity::for_registry(&text.unwrap_or_default(), scheme == "https");
        let security =
            security.map_err(|error| CommandError::Failed(format!("{what}: {error}")))?;
        Ok(Self { url: url.trim_end_matches('/').to_owned(), security, timeout })
    }

    /// The subjects of all contexts, including those that are soft deleted.
    pub(super) async fn subjects(&self) -> Result<BTreeSet<String>, CommandError> {
        let mut subjects: BTreeSet<String> = self.get("/subjects?deleted=true").await?;
        // A registry without contexts finds nothing with this prefix, or ignores it.
        let path =
            format!("/subjects?deleted=true&subjectPrefix={}", percent_encoded(ALL_CONTEXTS));
        subjects.extend(self.find::<Vec<String>>(&path).await?.into_iter().flatten());
        Ok(subjects)
    }

    pub(super) async fn subject(&self, subject: &str) -> Result<Subject, CommandError> {
        let path = format!("/subjects/{}/versions", percent_encoded(subject));
        // In this order, a version that is registered meanwhile is not taken for a deleted one.
        let all: BTreeSet<i32> = self.get(&format!("{path}?deleted=true")).await?;
        let live: BTreeSet<i32> = self.find(&path).await?.unwrap_or_default();
        let mut versions = BTreeMap::new();
        for number in all {
            let VersionBody { id, definition } =
                self.get(&format!("{path}/{number}?deleted=true")).await?;
            versions
                .insert(number, Version { id, definition, is_deleted: !live.contains(&number) });
        }
        Ok(Subject {
            versions,
            config: self.config(Some(subject)).await?,
            mode: self.mode(subject).await?,
        })
    }

    /// The own configuration of a subject, a context or the registry.
    pub(super) async fn config(&self, scope: Option<&str>) -> Result<Option<Config>, CommandError> {
        let scope = scope.map_or_else(String::new, |it| format!("/{}", percent_encoded(it)));
        let config: Option<Config> = self.find(&format!("/config{scope}")).await?;
        Ok(config.filter(|config| *config != Config::default()))
    }

    /// The own mode of a subject or a context. `IMPORT` is left out: there, it belongs to a replication.
    pub(super) async fn mode(&self, scope: &str) -> Result<Option<Mode>, CommandError> {
        let body: Option<ModeBody> =
            self.find(&format!("/mode/{}", percent_encoded(scope))).await?;
        Ok(body.and_then(|body| body.mode.parse().ok()).filter(|mode| *mode != Mode::Import))
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, CommandError> {
        let response = self.request(path).await?;
        self.read(path, &response)
    }

    /// Like [`Self::get`], with `None` for the status 404.
    async fn find<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, CommandError> {
        let response = self.request(path).await?;
        (response.status != 404).then(|| self.read(path, &response)).transpose()
    }

    async fn request(&self, path: &str) -> Result<HttpResponse, CommandError> {
        let url = format!("{}{path}", self.url);
        let mut wait = Wait::begin();
        loop {
            let response = http::get_url(&url, self.timeout, &self.security).await?;
            let reason = format!("{url} responds with the status {}", response.status);
            if !TRANSIENT.contains(&response.status) || !wait.retry(self.timeout, &reason).await {
                return Ok(response);
            }
        }
    }

    fn read<T: DeserializeOwned>(
        &self,
        path: &str,
        response: &HttpResponse,
    ) -> Result<T, CommandError> {
        let HttpResponse { status, body } = response;
        let reason = match (status, serde_json::from_slice::<ErrorBody>(body)) {
            (200, _) => match serde_json::from_slice(body) {
                Ok(value) => return Ok(value),
                Err(error) => {
                    format!(
                        "not the response of a schema registry: {}",
                        excerpt(&error.to_string())
                    )
                }
            },
            (401, _) => {
                "status 401: it needs a valid basic.auth.user.info in --other-config".to_owned()
            }
            (_, Ok(ErrorBody { message })) => format!("status {status}: {message}"),
            (_, Err(_)) => format!("status {status}"),
        };
        Err(CommandError::Failed(format!("{}{path}: {reason}", self.url)))
    }
}
