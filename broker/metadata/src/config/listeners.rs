//! The listeners for Kafka clients: `listeners` and related keys.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::broker::{BrokerConfig, HostPort, address};
use super::key::ConfigError;

/// One listener.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listener {
    pub name: String,
    pub listen: SocketAddr,
    /// The address that clients get for this listener, if it was set.
    pub advertise: Option<HostPort>,
    pub is_encrypted: bool,
    pub needs_login: bool,
}

impl BrokerConfig {
    /// All listeners, at least one.
    pub fn listeners(&self) -> Result<Vec<Listener>, ConfigError> {
        let refuse = |name, value: &str, rule: String| ConfigError::Value {
            name,
            value: value.to_owned(),
            rule,
        };
        let mut protocols = BTreeMap::new();
        for pair in &self.listener_security_protocol_map {
            let protocol = pair.split_once(':').filter(|(name, _)| !name.is_empty());
            let (name, protocol) = protocol.ok_or_else(|| {
                refuse("listener.security.protocol.map", pair, "expected NAME:PROTOCOL".to_owned())
            })?;
            protocols.insert(name, protocol);
        }
        let mut advertised = BTreeMap::new();
        for one in self.advertised_listeners.iter().flatten() {
            let (name, host, port) =
                split(one).map_err(|rule| refuse("advertised.listeners", one, rule))?;
            if host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()) {
                let rule = "clients cannot connect to this address; name a host".to_owned();
                return Err(refuse("advertised.listeners", one, rule));
            }
            advertised.insert(name, (host.to_owned(), port));
        }
        // In Kafka, no client can use such a listener. Here, it would be open to all of them.
        let is_for_controllers =
            |name: &str| self.controller_listener_names.iter().flatten().any(|it| it == name);
        advertised.retain(|name, _| !is_for_controllers(name));
        let mut listeners: Vec<Listener> = Vec::new();
        for one in &self.listeners {
            let (name, host, port) = split(one).map_err(|rule| refuse("listeners", one, rule))?;
            if is_for_controllers(name) {
                continue;
            }
            let advertise = match advertised.remove(name) {
                // Without a host, clients get the address that they already use.
                Some((host, advertised)) if host.is_empty() && advertised == port => None,
                Some((host, _)) if host.is_empty() => {
                    let rule = "another port than the listener's needs a host".to_owned();
                    return Err(refuse("advertised.listeners", name, rule));
                }
                advertise => advertise,
            };
            let refuse = |rule: String| refuse("listeners", one, rule);
            if listeners.iter().any(|known| known.name == name) {
                return Err(refuse("each listener needs a unique name".to_owned()));
            }
            let protocol = protocols.get(name).copied().unwrap_or_default();
            let (is_encrypted, needs_login) = match protocol {
                "PLAINTEXT" => (false, false),
                "SSL" => (true, false),
                "SASL_PLAINTEXT" => (false, true),
                "SASL_SSL" => (true, true),
                _ => {
                    let rule = "listener.security.protocol.map has no protocol for this name";
                    return Err(refuse(rule.to_owned()));
                }
            };
            let host = if host.is_empty() { "0.0.0.0" } else { host };
            let bracketed = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
            listeners.push(Listener {
                listen: address(&format!("{bracketed}:{port}")).map_err(refuse)?,
                advertise,
                name: name.to_owned(),
                is_encrypted,
                needs_login,
            });
        }
        if let Some(name) = advertised.keys().next() {
            let rule = "listeners has no listener of this name".to_owned();
            return Err(refuse("advertised.listeners", name, rule));
        }
        if listeners.is_empty() {
            return Err(refuse("listeners", "", "a broker needs a listener".to_owned()));
        }
        Ok(listeners)
    }
}

/// The parts of `NAME://HOST:PORT`.
fn split(listener: &str) -> Result<(&str, &str, u16), String> {
    let parts = listener.split_once("://");
    let parts = parts.and_then(|(name, rest)| Some((name, rest.rsplit_once(':')?)));
    let (name, (host, port)) = parts.ok_or("expected NAME://HOST:PORT")?;
    let port = port.parse().map_err(|_| "invalid port".to_owned())?;
    Ok((name, host.trim_start_matches('[').trim_end_matches(']'), port))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::broker::tests::flags;
    use crate::config::settings::Settings;

    fn listeners(sets: &[&str]) -> Result<Vec<Listener>, String> {
        let sets: Vec<String> = sets.iter().map(|&set| set.to_owned()).collect();
        let settings = Settings::collect(None, [], &sets).map_err(|error| error.to_string())?;
        let config = BrokerConfig::new(flags(), settings.settings);
        config.and_then(|config| config.listeners()).map_err(|error| error.to_string())
    }

    #[test]
    fn listen_flag_creates_a_plaintext_listener() {
        let only = listeners(&[]).unwrap().remove(0);
        assert_eq!((&*only.name, only.listen), ("PLAINTEXT", flags().listen));
        assert!(!only.is_encrypted && !only.needs_login);
    }

    #[test]
    fn names_get_protocols_and_addresses() {
        let all = listeners(&[
            "listeners=IN://127.0.0.1:9092,SASL_SSL://[::1]:9093",
            "listener.security.protocol.map=IN:PLAINTEXT,SASL_SSL:SASL_SSL",
            "advertised.listeners=SASL_SSL://broker.example:19093",
        ]);
        let [plain, secure] = &all.unwrap()[..] else { panic!() };
        assert_eq!((&*plain.name, plain.needs_login, &plain.advertise), ("IN", false, &None));
        assert!(secure.is_encrypted && secure.needs_login);
        assert_eq!(secure.listen, "[::1]:9093".parse().unwrap());
        assert_eq!(secure.advertise, Some(("broker.example".to_owned(), 19093)));
    }

    #[test]
    fn kraft_settings_open_only_the_listeners_of_clients() {
        let all = listeners(&[
            "process.roles=broker,controller",
            "controller.quorum.bootstrap.servers=localhost:9093",
            "controller.listener.names=CONTROLLER",
            "inter.broker.listener.name=PLAINTEXT",
            "listeners=PLAINTEXT://:9092,CONTROLLER://:9093",
            "advertised.listeners=PLAINTEXT://:9092,CONTROLLER://localhost:9093",
            "listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
            "share.coordinator.state.topic.replication.factor=1",
            "share.coordinator.state.topic.min.isr=1",
        ]);
        let [only] = &all.unwrap()[..] else { panic!() };
        assert_eq!((&*only.name, only.listen.port(), &only.advertise), ("PLAINTEXT", 9092, &None));
    }

    #[test]
    fn errors_name_their_key() {
        for (set, key) in [
            ("listeners=IN://127.0.0.1:9092", "listeners"),
            ("listeners=PLAINTEXT", "listeners"),
            ("listeners=PLAINTEXT://127.0.0.1:1,PLAINTEXT://127.0.0.1:2", "listeners"),
            ("advertised.listeners=SSL://h:1", "advertised.listeners"),
            ("advertised.listeners=PLAINTEXT://0.0.0.0:1", "advertised.listeners"),
            ("advertised.listeners=PLAINTEXT://[::]:1", "advertised.listeners"),
            ("advertised.listeners=PLAINTEXT://:1", "advertised.listeners"),
            ("listener.security.protocol.map=PLAINTEXT", "listener.security.protocol.map"),
        ] {
            let error = listeners(&[set]).unwrap_err();
            assert!(error.contains(key), "{set}: {error}");
        }
    }
}
