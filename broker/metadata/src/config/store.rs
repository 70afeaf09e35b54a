//! The settings `store.*`. An invalid URL may contain credentials, so no error quotes one.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use super::broker::BrokerConfig;
use super::console_url::ConsoleUrl;
use super::key::ConfigError;

const URL_BYTES_MAX: usize = 1024;
const EXPECTED_URL: &str = "expected s3://BUCKET[/PATH], gs://BUCKET[/PATH], az://CONTAINER[/PATH], \
                            or the absolute path of a directory";

/// The parsed settings of a node, or the flags of a command.
#[derive(Clone, Debug, Default)]
pub struct StoreConfig {
    pub url: Option<StoreUrl>,
    pub restore_urls: Vec<StoreUrl>,
    /// A result of [`parse_endpoint`].
    pub endpoint: Option<String>,
    pub ca_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
}

/// The protocol of a bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Provider {
    S3,
    Google,
    Azure,
}

/// A prefix in a bucket, or a directory. It contains no credentials.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoreUrl {
    bucket: Option<(Provider, String)>,
    components: Vec<String>,
}

impl StoreUrl {
    /// The provider and the name of the bucket, or `None` for a directory.
    pub fn bucket(&self) -> Option<(Provider, &str)> {
        self.bucket.as_ref().map(|(provider, name)| (*provider, name.as_str()))
    }

    /// The path, with a slash after each component.
    pub fn prefix(&self) -> String {
        self.components.iter().flat_map(|it| [it.as_str(), "/"]).collect()
    }

    /// The last component. In the prefix of a cluster, that is its id.
    pub fn last(&self) -> &str {
        self.components.last().map_or("", String::as_str)
    }

    /// Appends a component, such as the id of a cluster.
    pub fn join(&self, component: &str) -> Result<Self, &'static str> {
        format!("{self}/{component}").parse()
    }

    /// Whether this is `parent` or a path in it. Symbolic links are not resolved.
    pub fn is_under(&self, parent: &Self) -> bool {
        self.bucket == parent.bucket && self.components.starts_with(&parent.components)
    }
}

impl FromStr for StoreUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.len() > URL_BYTES_MAX || text.contains(char::is_control) {
            return Err("the URL is too long, or contains control characters");
        }
        if text.contains(['?', '#']) || (text.contains("://") && text.contains(['@', '%'])) {
            return Err(
                "the URL must not contain @, ?, # or %; credentials come from the environment",
            );
        }
        let (provider, rest) = match text.split_once("://").unwrap_or(("file", text)) {
            ("s3", rest) => (Some(Provider::S3), rest),
            ("gs", rest) => (Some(Provider::Google), rest),
            ("az", rest) => (Some(Provider::Azure), rest),
            ("file", rest) if rest.starts_with('/') => (None, rest),
            _ => return Err(EXPECTED_URL),
        };
        if rest.split('/').any(|it| matches!(it, "." | "..")) {
            return Err("the URL must not have . or .. as a component");
        }
        let (name, path) = rest.split_once('/').unwrap_or((rest, ""));
        let is_plain = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._".contains(&it));
        if provider.is_some() && (name.is_empty() || !is_plain) {
            return Err(
                "the name of the bucket is invalid; the address of a server belongs in the endpoint",
            );
        }
        let components = path.split('/').filter(|it| !it.is_empty()).map(str::to_owned).collect();
        Ok(Self { bucket: provider.map(|provider| (provider, name.to_owned())), components })
    }
}

impl fmt::Display for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.bucket() {
            Some((Provider::S3, name)) => write!(f, "s3://{name}")?,
            Some((Provider::Google, name)) => write!(f, "gs://{name}")?,
            Some((Provider::Azure, name)) => write!(f, "az://{name}")?,
            None => {}
        }
        write!(f, "/{}", self.components.join("/"))
    }
}

/// Checks the address of a store's server, and returns it without a final slash.
pub fn parse_endpoint(text: &str) -> Result<String, &'static str> {
    let url = ConsoleUrl::parse(text)
        .ok_or("expected http[s]://HOST[:PORT][/PATH], without credentials")?;
    Ok(format!("{}{}", url.origin, url.path))
}

impl BrokerConfig {
    /// Whether `store.url` is set.
    pub fn has_store(&self) -> bool {
        self.store_url.as_ref().is_some_and(|url| !url.is_empty())
    }

    /// The settings of the store. An empty value counts as not set.
    pub fn store(&self) -> Result<StoreConfig, ConfigError> {
        let invalid = |name: &'static str, rule: &str| ConfigError::Value {
            name,
            value: "[hidden]".to_owned(),
            rule: rule.to_owned(),
        };
        let [url, endpoint, ca_file, key_file] =
            [&self.store_url, &self.store_endpoint, &self.store_ca_file, &self.store_key_file]
                .map(|value| value.as_deref().filter(|it| !it.is_empty()));
        let url = url.map(StoreUrl::from_str).transpose();
        let endpoint = endpoint.map(parse_endpoint).transpose();
        let restore_urls: Result<Vec<StoreUrl>, &str> =
            self.store_restore_urls.iter().map(|url| url.parse::<StoreUrl>()).collect();
        Ok(StoreConfig {
            url: url.map_err(|rule| invalid("store.url", rule))?,
            restore_urls: restore_urls.map_err(|rule| invalid("store.restore.urls", rule))?,
            endpoint: endpoint.map_err(|rule| invalid("store.endpoint", rule))?,
            ca_file: ca_file.map(PathBuf::from),
            key_file: key_file.map(PathBuf::from),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::broker::tests::flags;
    use crate::config::settings::Settings;

    fn url(text: &str) -> StoreUrl {
        text.parse().unwrap()
    }

    #[test]
    fn urls_are_normalized() {
        for (text, normal, prefix) in [
            ("s3://b", "s3://b/", ""),
            ("gs://b//x/y/", "gs://b/x/y", "x/y/"),
            ("az://b/x", "az://b/x", "x/"),
            ("file:///mnt/x", "/mnt/x", "mnt/x/"),
            ("/a b/c@d/", "/a b/c@d", "a b/c@d/"),
        ] {
            assert_eq!(url(text).to_string(), normal);
            assert_eq!(url(normal), url(text));
            assert_eq!(url(text).join("id").unwrap().prefix(), format!("{prefix}id/"));
        }
    }

    #[test]
    fn parents_are_compared_by_components() {
        for (text, is_under) in [
            ("s3://b/x", true),
            ("s3://b/x/y", true),
            ("s3://b/xy", false),
            ("s3://b", false),
            ("s3://c/x", false),
            ("gs://b/x", false),
            ("/x", false),
        ] {
            assert_eq!(url(text).is_under(&url("s3://b/x/")), is_under, "{text}");
        }
    }

    #[test]
    fn invalid_settings_are_rejected_without_their_values() {
        for (name, value) in [
            ("store.url", "s3://key:SECRET@b"),
            ("store.url", "s3://key:SECRET"),
            ("store.url", "az://b/x?sig=SECRET"),
            ("store.url", "https://SECRET"),
            ("store.url", "file://SECRET/x"),
            ("store.url", "s3:///SECRET"),
            ("store.url", "SECRET"),
            ("store.restore.urls", "/a,/a/../SECRET"),
            ("store.restore.urls", "s3://b/%2e%2e/SECRET"),
            ("store.endpoint", "https://key:SECRET@host"),
            ("store.endpoint", "https://host/?sig=SECRET"),
        ] {
            let settings =
                Settings::collect(None, [], &[format!("{name}={value}")]).unwrap().settings;
            let error = BrokerConfig::new(flags(), settings).unwrap_err().to_string();
            assert!(error.contains(name) && !error.contains("SECRET"), "{error}");
        }
    }
}
