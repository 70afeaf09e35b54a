//! The allow-list `workers.allow`: which URLs a node may call, and at which addresses.
//!
//! There are two checks, because whoever controls a name can change its addresses at any time (DNS
//! rebinding). The URL must match a pattern, which gives a [`Permit`]. That then decides on each address to
//! which the node is about to connect.

use std::net::IpAddr;

use super::address::{Scope, internal_range};
use super::url::{Host, Parts, WorkerUrl, parse_port};
use crate::address_range::AddressRange;
use crate::config::BrokerConfig;
use crate::config::key::ConfigError;

/// The entries of `workers.allow`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AllowList {
    patterns: Vec<Pattern>,
    /// The loopback and private addresses to which names may resolve.
    ranges: Vec<AddressRange>,
}

/// The addresses at which a URL may be called.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Permit {
    host: Host,
    ranges: Vec<AddressRange>,
}

/// `http[s]://[*.]HOST[:PORT|:*][/PATH]`.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Pattern {
    is_encrypted: bool,
    host: Host,
    /// Whether it stands for the names below `host`, and not for that itself.
    is_domain: bool,
    /// `None` for all.
    port: Option<u16>,
    /// Without a `/` at its end.
    path: String,
}

impl BrokerConfig {
    /// The entries of `workers.allow`.
    pub fn worker_allow_list(&self) -> Result<AllowList, ConfigError> {
        let mut list = AllowList::default();
        for entry in &self.workers_allow {
            list.add(entry).map_err(|rule| ConfigError::Value {
                name: "workers.allow",
                value: entry.clone(),
                rule: rule.to_owned(),
            })?;
        }
        Ok(list)
    }
}

impl AllowList {
    /// Adds a pattern of URLs, or a range of addresses.
    pub fn add(&mut self, entry: &str) -> Result<(), &'static str> {
        if entry.contains("://") {
            self.patterns.push(Pattern::parse(entry)?);
        } else {
            self.ranges.push(internal_range(entry)?);
        }
        Ok(())
    }

    /// Checks a URL. `is_isolated` says that this is the only node, and that it listens only on loopback.
    /// While the list is empty, such a node may call its own machine.
    pub fn permit(&self, url: &WorkerUrl, is_isolated: bool) -> Result<Permit, String> {
        let permit = Permit { host: url.host.clone(), ranges: self.ranges.clone() };
        if let Host::Address(address) = url.host {
            permit.check(address)?;
        }
        let is_exempt = is_isolated && *self == Self::default() && url.host.is_loopback();
        if is_exempt || self.patterns.iter().any(|pattern| pattern.matches(url)) {
            Ok(permit)
        } else {
            Err(format!("workers.allow has no entry for {}{}", url.origin(), url.path()))
        }
    }
}

impl Permit {
    /// Checks an address of the URL's host.
    pub fn check(&self, address: IpAddr) -> Result<(), String> {
        let address = address.to_canonical();
        let host = &self.host;
        let is_listed = match Scope::of(address) {
            Scope::Forbidden => {
                return Err(format!("{address} is a link-local or reserved address"));
            }
            // The pattern has named the address itself.
            _ if *host == Host::Address(address) => true,
            _ if host.is_loopback() => address.is_loopback(),
            Scope::Public => true,
            Scope::Internal => self.ranges.iter().any(|range| range.contains(address)),
        };
        if is_listed {
            Ok(())
        } else {
            Err(format!(
                "{host} resolves to {address}, and workers.allow has no range that contains it"
            ))
        }
    }
}

impl Pattern {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let Parts { is_encrypted, host, port, target } = Parts::of(text)?;
        if target.contains(['?', '*']) {
            return Err("a path stands for all below it, and has no `*` or query");
        }
        let domain = host.strip_prefix("*.");
        let host = domain.unwrap_or(host).parse()?;
        match host {
            Host::Address(_) if domain.is_some() => return Err("`*.` needs a name after it"),
            Host::Address(address) if Scope::of(address) == Scope::Forbidden => {
                return Err("a link-local or reserved address cannot be listed");
            }
            _ => {}
        }
        let port = (port != Some("*")).then(|| parse_port(port, is_encrypted)).transpose()?;
        let path = target.trim_end_matches('/').to_owned();
        Ok(Self { is_encrypted, host, is_domain: domain.is_some(), port, path })
    }

    fn matches(&self, url: &WorkerUrl) -> bool {
        let is_host = match (&self.host, &url.host) {
            (Host::Name(domain), Host::Name(name)) if self.is_domain => {
                name.strip_suffix(domain.as_str()).is_some_and(|rest| rest.ends_with('.'))
            }
            (listed, host) => listed == host,
        };
        let below = url.path().strip_prefix(&self.path);
        is_host
            && self.is_encrypted == url.is_encrypted
            && self.port.is_none_or(|port| port == url.port)
            && below.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn permit(entries: &str, url: &str, is_isolated: bool) -> Result<Permit, String> {
        let mut list = AllowList::default();
        entries.split_terminator(',').for_each(|entry| list.add(entry).unwrap());
        list.permit(&url.parse().unwrap(), is_isolated)
    }

    #[test]
    fn url_must_match_scheme_host_port_and_path() {
        for (entry, allowed, rejected) in [
            (
                "https://a.example",
                "https://a.example https://A.example:443/x?y",
                "http://a.example:443 https://a.example:8443 https://b.a.example https://a.example.org",
            ),
            (
                "https://*.a.example:*",
                "https://b.a.example https://c.b.a.example:1",
                "https://a.example https://ba.example https://evil/.a.example http://b.a.example",
            ),
            (
                "http://a:81/team/",
                "http://a:81/team http://a:81/team/x http://a:81/team?x",
                "http://a:81/teams http://a:81 http://a:81?/team/ http://a/team",
            ),
            (
                "http://10.0.0.1:*",
                "http://10.0.0.1:1 http://[::ffff:10.0.0.1]",
                "http://10.0.0.2 http://[64:ff9b::10.0.0.1] http://localhost",
            ),
            ("10.0.0.0/8,https://a", "https://a", "http://10.0.0.1 https://10.0.0.1"),
        ] {
            for url in allowed.split(' ') {
                assert!(permit(entry, url, false).is_ok(), "{entry}: {url}");
            }
            for url in rejected.split(' ') {
                assert!(permit(entry, url, true).is_err(), "{entry}: {url}");
            }
        }
    }

    #[test]
    fn name_resolves_only_to_public_and_listed_addresses() {
        for (entries, url, allowed, rejected) in [
            ("https://a", "https://a", "8.8.8.8", "127.0.0.1 ::1 10.0.0.1 0.0.0.0 169.254.169.254"),
            (
                "https://a,10.1.0.0/16",
                "https://a",
                "10.1.2.3 ::ffff:10.1.2.3",
                "10.2.0.0 127.0.0.1",
            ),
            ("https://a,fd00::/8", "https://a", "fd00:1::1", "fd00:ec2::254 fe80::1"),
            ("https://a,https://10.0.0.1", "https://a", "8.8.8.8", "10.0.0.1"),
            ("http://localhost", "http://localhost", "127.0.0.1 ::1", "8.8.8.8 10.0.0.1 0.0.0.0"),
        ] {
            let permit = permit(entries, url, false).unwrap();
            let check = |address: &str| permit.check(address.parse().unwrap());
            assert!(allowed.split(' ').all(|it| check(it).is_ok()), "{entries}");
            assert!(rejected.split(' ').all(|it| check(it).is_err()), "{entries}");
        }
    }

    #[test]
    fn empty_list_allows_only_loopback_and_only_on_an_isolated_node() {
        for url in ["http://127.0.0.1:8000", "http://localhost:1/x", "https://[::1]"] {
            assert!(permit("", url, true).is_ok(), "{url}");
            assert!(permit("", url, false).is_err(), "{url}");
        }
        for url in ["http://0.0.0.0", "http://[::]", "http://10.0.0.1", "http://a.localhost"] {
            assert!(permit("", url, true).is_err(), "{url}");
        }
    }

    #[test]
    fn entries_that_would_allow_too_much_are_rejected() {
        let entries = "* https://* https://*a.example https://a.*.example https://*.1.2.3.4 https://a/* \
                       https://a?b https://a@b http://169.254.169.254 http://0.0.0.0:* a.example";
        for entry in entries.split(' ') {
            assert!(AllowList::default().add(entry).is_err(), "{entry}");
        }
    }
}
