//! `console.url`: the address at which browsers reach the console through a reverse proxy.

use super::broker::BrokerConfig;
use super::key::ConfigError;

/// A value of `console.url`, in the form in which browsers send its parts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConsoleUrl {
    /// Such as `https://ops.example:8443`, without the default port of the scheme.
    pub origin: String,
    /// Such as `/vltava`, or empty. It does not end with a slash.
    pub path: String,
    /// The host, with an IPv6 address in brackets.
    name: String,
    port: u16,
}

impl ConsoleUrl {
    /// Parses `http[s]://HOST[:PORT][/PATH]`.
    pub fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://")?;
        let default_port = match scheme {
            "http" => 80,
            "https" => 443,
            _ => return None,
        };
        let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (name, port) = match host.rsplit_once(':').filter(|_| !host.ends_with(']')) {
            Some((name, port)) => (name.to_ascii_lowercase(), port.parse().ok()?),
            None => (host.to_ascii_lowercase(), default_port),
        };
        let is_plain = |part: &str, signs: &str| {
            part.chars().all(|sign| sign.is_ascii_alphanumeric() || signs.contains(sign))
        };
        if name.is_empty() || !is_plain(&name, "-._[:]") || !is_plain(path, "-._~/") {
            return None;
        }
        let suffix = if port == default_port { String::new() } else { format!(":{port}") };
        let origin = format!("{scheme}://{name}{suffix}");
        Some(Self { origin, path: path.trim_end_matches('/').to_owned(), name, port })
    }

    /// Whether a `Host` header names this address. A proxy may omit the port.
    pub fn has_host(&self, host: &str) -> bool {
        let host = host.strip_suffix(&format!(":{}", self.port)).unwrap_or(host);
        host.eq_ignore_ascii_case(&self.name)
    }
}

impl BrokerConfig {
    /// The address of the console behind a reverse proxy, if there is one.
    pub fn proxied_console(&self) -> Result<Option<ConsoleUrl>, ConfigError> {
        if self.console_url.is_empty() {
            return Ok(None);
        }
        ConsoleUrl::parse(&self.console_url).map(Some).ok_or_else(|| ConfigError::Value {
            name: "console.url",
            value: self.console_url.clone(),
            rule: "expected http[s]://HOST[:PORT][/PATH], such as https://ops.example/vltava/"
                .to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_normalized_or_rejected() {
        for (text, origin, path) in [
            ("https://Ops.example:443/a/b/", "https://ops.example", "/a/b"),
            ("http://ops.example:443", "http://ops.example:443", ""),
            ("http://[fd00::1]/", "http://[fd00::1]", ""),
        ] {
            let url = ConsoleUrl::parse(text).unwrap();
            assert_eq!((&*url.origin, &*url.path), (origin, path));
        }
        for text in
            ["a/x", "ftp://a", "http://", "http://a:b", "http://*.a", "http://a/#/", "http://u@a"]
        {
            assert_eq!(ConsoleUrl::parse(text), None, "{text}");
        }
    }
}
