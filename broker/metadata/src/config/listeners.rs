//! The listeners for Kafka clients: `listeners` and related keys.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::broker::{BrokerConfig, HostPort, address, host_and_port};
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
    /// Set if clients are asked for a certificate.
    pub client_auth: Option<ClientAuth>,
}

/// How a listener authenticates clients by their certificates.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientAuth {
    /// Whether a client without a certificate is rejected.
    pub is_required: bool,
    /// `ssl.truststore.location`.
    pub truststore: String,
    /// `ssl.principal.mapping.rules`; none if the user is that of a SASL login.
    pub mapping_rules: Option<String>,
}

impl Listener {
    /// Whether a client can be `User:ANONYMOUS`.
    pub fn admits_anonymous(&self) -> bool {
        !self.needs_login && !self.client_auth.as_ref().is_some_and(|it| it.is_required)
    }
}

impl BrokerConfig {
    /// How the HTTPS ports authenticate clients by their certificates, if they do.
    pub fn http_client_auth(&self) -> Result<Option<ClientAuth>, ConfigError> {
        const KEY: &str = "http.ssl.client.auth";
        let mode = self.http_ssl_client_auth.as_str();
        if mode != "none" && !self.http_ssl_enable {
            let rule = "it needs http.ssl.enable=true".to_owned();
            return Err(ConfigError::Value { name: KEY, value: mode.to_owned(), rule });
        }
        let truststore = self.ssl_truststore_location.as_deref();
        client_auth(KEY, mode, truststore, Some(&self.ssl_principal_mapping_rules))
    }

    /// Whether the PostgreSQL port is open and uses TLS.
    pub fn has_postgres_tls(&self) -> bool {
        self.flags.postgres.is_some() && self.postgres_ssl_enable
    }

    /// How the PostgreSQL port authenticates clients by their certificates, if it does.
    pub fn postgres_client_auth(&self) -> Result<Option<ClientAuth>, ConfigError> {
        const KEY: &str = "postgres.authentication";
        match self.flags.postgres.and(self.postgres_authentication.as_deref()) {
            Some(method @ ("password" | "cert")) if !self.postgres_ssl_enable => {
                let rule = "it needs postgres.ssl.enable=true".to_owned();
                Err(ConfigError::Value { name: KEY, value: method.to_owned(), rule })
            }
            Some("cert") => {
                let truststore = self.ssl_truststore_location.as_deref();
                client_auth(KEY, "cert", truststore, Some(&self.ssl_principal_mapping_rules))
            }
            _ => Ok(None),
        }
    }

    /// For a listener with TLS. As in Kafka, one with SASL ignores `ssl.client.auth` without its prefix
    /// (KIP-684).
    fn client_auth_of(
        &self,
        name: &str,
        has_sasl: bool,
    ) -> Result<Option<ClientAuth>, ConfigError> {
        const KEY: &str = "ssl.client.auth";
        let own = |key| self.settings.of_listener(name, key);
        let mode = own(KEY).unwrap_or(if has_sasl { "none" } else { &self.ssl_client_auth });
        let truststore = own("ssl.truststore.location").or(self.ssl_truststore_location.as_deref());
        let rules = own("ssl.principal.mapping.rules").unwrap_or(&self.ssl_principal_mapping_rules);
        client_auth(KEY, mode, truststore, (!has_sasl).then_some(rules))
    }

    /// The names in `sasl.enabled.mechanisms`, if that was set for this listener or for all.
    pub fn explicit_mechanisms(&self, listener: &str) -> Option<Vec<&str>> {
        const KEY: &str = "sasl.enabled.mechanisms";
        let names = self.settings.of_listener(listener, KEY).or_else(|| self.settings.get(KEY))?;
        Some(names.split(',').collect())
    }

    /// `connections.max.reauth.ms` of a listener, unless it is 0.
    pub fn session_ms_max(&self, listener: &str) -> Option<i64> {
        let own = self.settings.of_listener(listener, "connections.max.reauth.ms");
        let own = own.map(|ms| ms.parse().expect("it was checked when it was set"));
        Some(own.unwrap_or(self.connections_max_reauth_ms)).filter(|ms| *ms > 0)
    }

    /// All listeners, at least one.
    pub fn listeners(&self) -> Result<Vec<Listener>, ConfigError> {
        let reject = |name, value: &str, rule: String| ConfigError::Value {
            name,
            value: value.to_owned(),
            rule,
        };
        let mut protocols = BTreeMap::new();
        for pair in &self.listener_security_protocol_map {
            let protocol = pair.split_once(':').filter(|(name, _)| !name.is_empty());
            let (name, protocol) = protocol.ok_or_else(|| {
                reject("listener.security.protocol.map", pair, "expected NAME:PROTOCOL".to_owned())
            })?;
            protocols.insert(name, protocol);
        }
        let mut advertised = BTreeMap::new();
        for one in self.advertised_listeners.iter().flatten() {
            let (name, host, port) =
                split(one).map_err(|rule| reject("advertised.listeners", one, rule))?;
            if host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()) {
                let rule = "clients cannot connect to this address; name a host".to_owned();
                return Err(reject("advertised.listeners", one, rule));
            }
            advertised.insert(name, (host.to_owned(), port));
        }
        // In Kafka, no client can use such a listener. Here, it would be open to all of them.
        let is_for_controllers =
            |name: &str| self.controller_listener_names.iter().flatten().any(|it| it == name);
        advertised.retain(|name, _| !is_for_controllers(name));
        let mut listeners: Vec<Listener> = Vec::new();
        for one in &self.listeners {
            let (name, host, port) = split(one).map_err(|rule| reject("listeners", one, rule))?;
            if is_for_controllers(name) {
                continue;
            }
            let advertise = match advertised.remove(name) {
                // Without a host, clients get the address that they already use.
                Some((host, advertised)) if host.is_empty() && advertised == port => None,
                Some((host, _)) if host.is_empty() => {
                    let rule = "another port than the listener's needs a host".to_owned();
                    return Err(reject("advertised.listeners", name, rule));
                }
                advertise => advertise,
            };
            let reject = |rule: String| reject("listeners", one, rule);
            if listeners.iter().any(|known| known.name == name) {
                return Err(reject("each listener needs a unique name".to_owned()));
            }
            let protocol = protocols.get(name).copied().unwrap_or_default();
            let (is_encrypted, needs_login) = match protocol {
                "PLAINTEXT" => (false, false),
                "SSL" => (true, false),
                "SASL_PLAINTEXT" => (false, true),
                "SASL_SSL" => (true, true),
                _ => {
                    let rule = "listener.security.protocol.map has no protocol for this name";
                    return Err(reject(rule.to_owned()));
                }
            };
            let host = if host.is_empty() { "::" } else { host };
            listeners.push(Listener {
                listen: address(&host_and_port(host, port)).map_err(reject)?,
                advertise,
                name: name.to_owned(),
                is_encrypted,
                needs_login,
                client_auth: if is_encrypted {
                    self.client_auth_of(name, needs_login)?
                } else {
                    None
                },
            });
        }
        if let Some(name) = advertised.keys().next() {
            let rule = "listeners has no listener of this name".to_owned();
            return Err(reject("advertised.listeners", name, rule));
        }
        // A misspelled name would leave a listener open.
        for (name, key) in self.settings.listener_keys() {
            let is_named = |other: &String| other.to_lowercase() == *name;
            let is_for_tls = key.starts_with("ssl.");
            let fits = |it: &Listener| if is_for_tls { it.is_encrypted } else { it.needs_login };
            if !listeners.iter().any(|it| fits(it) && is_named(&it.name))
                && !self.controller_listener_names.iter().flatten().any(is_named)
            {
                let protocol = if is_for_tls { "TLS" } else { "SASL" };
                let rule = format!("listeners has no listener of this name that uses {protocol}");
                return Err(reject(key, &format!("listener.name.{name}"), rule));
            }
        }
        if listeners.is_empty() {
            return Err(reject("listeners", "", "a broker needs a listener".to_owned()));
        }
        Ok(listeners)
    }
}

/// `mode` is the value of the key `name`.
fn client_auth(
    name: &'static str,
    mode: &str,
    truststore: Option<&str>,
    mapping_rules: Option<&str>,
) -> Result<Option<ClientAuth>, ConfigError> {
    if mode == "none" {
        return Ok(None);
    }
    // Kafka would trust the public CAs, from which anybody gets a certificate.
    let truststore = truststore.filter(|path| !path.is_empty()).ok_or_else(|| {
        let rule = "it needs ssl.truststore.location".to_owned();
        ConfigError::Value { name, value: mode.to_owned(), rule }
    })?;
    Ok(Some(ClientAuth {
        is_required: mode != "requested",
        truststore: truststore.to_owned(),
        mapping_rules: mapping_rules.map(str::to_owned),
    }))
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
        assert_eq!(only.listen.to_string(), "[::]:9092");
    }

    #[test]
    fn listener_overrides_client_auth_and_sasl_needs_the_prefix() {
        let all = listeners(&[
            "listeners=SSL://:1,OUT://:2,SASL_SSL://:3,BOTH://:4,PLAINTEXT://:5",
            "listener.security.protocol.map=SSL:SSL,OUT:SSL,SASL_SSL:SASL_SSL,BOTH:SASL_SSL,PLAINTEXT:PLAINTEXT",
            "ssl.client.auth=required",
            "ssl.truststore.location=all.pem",
            "listener.name.out.ssl.client.auth=requested",
            "listener.name.OUT.ssl.truststore.location=out.pem",
            "listener.name.out.ssl.principal.mapping.rules=RULE:a/b/",
            "listener.name.both.ssl.client.auth=required",
        ]);
        let auth = |is_required, truststore: &str, rules: Option<&str>| {
            let truststore = truststore.to_owned();
            let mapping_rules = rules.map(str::to_owned);
            Some(ClientAuth { is_required, truststore, mapping_rules })
        };
        let expected = [
            auth(true, "all.pem", Some("DEFAULT")),
            auth(false, "out.pem", Some("RULE:a/b/")),
            None,
            auth(true, "all.pem", None),
            None,
        ];
        assert_eq!(all.unwrap().into_iter().map(|it| it.client_auth).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn environment_sets_a_key_for_one_listener() {
        let variable = "VLTAVA_LISTENER_NAME_SASL_SSL_SSL_CLIENT_AUTH".to_owned();
        let settings = Settings::collect(None, [(variable, "required".to_owned())], &[]).unwrap();
        assert_eq!(settings.settings.of_listener("SASL_SSL", "ssl.client.auth"), Some("required"));
    }

    #[test]
    fn errors_name_their_key() {
        for (set, key) in [
            ("listener.name.typo.ssl.client.auth=required", "listener.name.typo"),
            ("listener.name.plaintext.ssl.client.auth=required", "uses TLS"),
            ("listener.name.plaintext.sasl.enabled.mechanisms=PLAIN", "uses SASL"),
            ("listener.name.plaintext.num.partitions=1", "listener.name.plaintext.num.partitions"),
            ("http.ssl.client.auth=required", "http.ssl.enable"),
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
