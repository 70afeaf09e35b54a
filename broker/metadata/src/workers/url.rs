//! The URLs of workers.
//!
//! Only a strict subset of RFC 3986 is accepted. It leaves out all that parsers disagree on, so that the
//! allow-list, the resolver and the worker's own server see the same host and the same path.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// The longest URL.
const URL_BYTES_MAX: usize = 2_048;
/// The longest host name (RFC 1035).
const NAME_BYTES_MAX: usize = 253;

/// `http[s]://HOST[:PORT][/PATH][?QUERY]`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WorkerUrl {
    pub is_encrypted: bool,
    pub host: Host,
    pub port: u16,
    /// The path, which starts with `/`, and the query.
    pub target: String,
}

/// The host of a URL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Host {
    /// In lowercase.
    Name(String),
    /// An IPv4-mapped address is stored as IPv4.
    Address(IpAddr),
}

impl WorkerUrl {
    /// The value of the header `Host`.
    pub fn authority(&self) -> String {
        if self.port == default_port(self.is_encrypted) {
            self.host.to_string()
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }

    /// The URL up to its path.
    pub fn origin(&self) -> String {
        format!("{}://{}", if self.is_encrypted { "https" } else { "http" }, self.authority())
    }

    pub(super) fn path(&self) -> &str {
        self.target.split_once('?').map_or(&self.target, |(path, _)| path)
    }
}

/// An error does not quote the text, which may have a password.
impl FromStr for WorkerUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let Parts { is_encrypted, host, port, target } = Parts::of(text)?;
        let (host, port) = (host.parse()?, parse_port(port, is_encrypted)?);
        Ok(Self { is_encrypted, host, port, target })
    }
}

impl fmt::Display for WorkerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.origin(), self.target)
    }
}

impl Host {
    /// Whether it names this machine without the help of DNS.
    pub fn is_loopback(&self) -> bool {
        match self {
            Self::Name(name) => name == "localhost",
            Self::Address(address) => address.is_loopback(),
        }
    }
}

impl FromStr for Host {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Some(inner) = text.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
            let address: Ipv6Addr = inner.parse().map_err(|_| "invalid IPv6 address")?;
            return Ok(Self::Address(address.to_canonical()));
        }
        if let Ok(address) = text.parse::<Ipv4Addr>() {
            return Ok(Self::Address(address.into()));
        }
        let name = text.to_ascii_lowercase();
        let is_label = |label: &str| {
            !label.is_empty()
                && label.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
        };
        if name.len() > NAME_BYTES_MAX || !name.split('.').all(is_label) {
            return Err("invalid host name");
        }
        // Resolvers read `2130706433`, `127.1` and `0x7f.0.0.01` as addresses.
        let last = name.rsplit_once('.').map_or(&*name, |(_, last)| last);
        if last.starts_with("0x") || last.bytes().all(|it| it.is_ascii_digit()) {
            return Err("an IPv4 address needs four decimal numbers");
        }
        Ok(Self::Name(name))
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => f.write_str(name),
            Self::Address(IpAddr::V4(address)) => write!(f, "{address}"),
            Self::Address(IpAddr::V6(address)) => write!(f, "[{address}]"),
        }
    }
}

/// A URL or a pattern of URLs, whose host and port are not checked yet.
pub(super) struct Parts<'a> {
    pub(super) is_encrypted: bool,
    pub(super) host: &'a str,
    pub(super) port: Option<&'a str>,
    pub(super) target: String,
}

impl<'a> Parts<'a> {
    pub(super) fn of(text: &'a str) -> Result<Self, &'static str> {
        if text.len() > URL_BYTES_MAX {
            return Err("a URL has at most 2,048 bytes");
        }
        let (is_encrypted, rest) = match text.split_once("://") {
            Some(("https", rest)) => (true, rest),
            Some(("http", rest)) => (false, rest),
            _ => return Err("a URL starts with https:// or http://"),
        };
        let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        if authority.contains('@') {
            return Err("a URL has no user or password: put a token into the worker's secret file");
        }
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !authority.ends_with(']') => (host, Some(port)),
            _ => (authority, None),
        };
        check_target(target)?;
        let target = if target.starts_with('/') { target.to_owned() } else { format!("/{target}") };
        Ok(Self { is_encrypted, host, port, target })
    }
}

pub(super) fn parse_port(text: Option<&str>, is_encrypted: bool) -> Result<u16, &'static str> {
    let Some(text) = text else { return Ok(default_port(is_encrypted)) };
    let port = text.parse().ok().filter(|port| *port != 0 && !text.starts_with('+'));
    port.ok_or("invalid port")
}

fn default_port(is_encrypted: bool) -> u16 {
    if is_encrypted { 443 } else { 80 }
}

fn check_target(target: &str) -> Result<(), &'static str> {
    let is_plain =
        |byte: u8| byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@/?%".contains(&byte);
    let is_escape =
        |rest: &str| rest.get(..2).is_some_and(|it| it.bytes().all(|it| it.is_ascii_hexdigit()));
    if !target.bytes().all(is_plain) || !target.split('%').skip(1).all(is_escape) {
        return Err("the path or the query has a character that needs percent-encoding");
    }
    // A server would resolve these, and leave the path that the allow-list names.
    let path = target.split_once('?').map_or(target, |(path, _)| path).to_ascii_lowercase();
    if path.split('/').any(|segment| segment == "." || segment.starts_with(".."))
        || ["%2e", "%2f", "%5c", "%25"].iter().any(|escape| path.contains(escape))
    {
        return Err("a path has no segment `.` or `..`, and no encoded `.`, `/`, `\\` or `%`");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_urls_get_a_normal_form() {
        for (text, normal) in [
            ("http://127.0.0.1:8000", "http://127.0.0.1:8000/"),
            (
                "https://Score.Example.com:443/v1/a%20b?x=1%2f",
                "https://score.example.com/v1/a%20b?x=1%2f",
            ),
            ("http://my_worker:443?x=@", "http://my_worker:443/?x=@"),
            ("http://[0:0::1]", "http://[::1]/"),
            ("http://[::ffff:a9fe:a9fe]:81/", "http://169.254.169.254:81/"),
            ("http://3f2a/.well-known", "http://3f2a/.well-known"),
        ] {
            let url: WorkerUrl = text.parse().unwrap();
            assert_eq!(url.to_string(), normal);
            assert_eq!(normal.parse(), Ok(url));
        }
    }

    #[test]
    fn ambiguous_urls_are_rejected() {
        for (expected, texts) in [
            ("starts with", &["", "a.example", "ftp://a", "HTTP://a", " http://a", "http:/a"][..]),
            (
                "no user",
                &["http://a:b@c", "https://good.example@evil", "http://a\\@b", "http://a#@b"],
            ),
            ("host name", &["http://", "http://a.", "http://a..b", "http://a#b", "http://a\\b"]),
            ("host name", &["http://%31", "http://ä", "http://a\r\nb", "http://::1", "http://*.a"]),
            ("four decimal", &["http://2130706433", "http://127.1", "http://0x7f000001"]),
            ("four decimal", &["http://0177.0.0.1", "http://1.2.3.0X4", "http://0"]),
            ("IPv6", &["http://[fe80::1%25eth0]", "http://[1.2.3.4]", "http://[]"]),
            ("port", &["http://a:", "http://a:0", "http://a:65536", "http://a:+80", "http://a:*"]),
            (
                "percent",
                &["http://a/b c", "http://a/\r\n", "http://a/#b", "http://a/\\", "http://a/%z"],
            ),
            ("segment", &["http://a/b/../c", "http://a/./", "http://a/..;/", "http://a/%2E%2e/"]),
            ("segment", &["http://a/b%2f", "http://a/b%5C", "http://a/%252e"]),
        ] {
            for text in texts {
                let error = text.parse::<WorkerUrl>().unwrap_err();
                assert!(error.contains(expected), "{text}: {error}");
            }
        }
        assert!(format!("http://a/{}", "b".repeat(URL_BYTES_MAX)).parse::<WorkerUrl>().is_err());
    }
}
