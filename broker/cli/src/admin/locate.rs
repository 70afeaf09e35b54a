//! Finds the admin listener of the cluster that `VLTAVA_BOOTSTRAP` or `--bootstrap` names.
//!
//! **Invariant:** an address is used only after its listener has reported the id of that cluster. Behind a
//! forwarded port, the address that a broker reports can lead to another cluster. Any other address can only
//! explain a failure: see [`set_default_for_probe`].

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Duration;

use clap::ArgMatches;
use clap::parser::ValueSource;
use serde::Deserialize;
use vltava_client::{Client, ClientError};

use super::{error_of, get, read};
use crate::{CommandError, output, security};

const DEFAULT_ADDRESS: &str = "127.0.0.1:9644";
/// Longer than a broker waits for the other ones.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The address that [`set_default`] has found.
static LOCATED: OnceLock<String> = OnceLock::new();

#[derive(Deserialize)]
struct Cluster {
    cluster_id: Option<String>,
}

/// The default of `--admin`.
pub(crate) fn default_address() -> &'static str {
    LOCATED.get().map_or(DEFAULT_ADDRESS, String::as_str)
}

/// The brokers that determine `--admin`, if the command has that option and it was not given.
pub(crate) fn bootstrap_of(mut matches: &ArgMatches) -> Option<String> {
    while let Some((_, below)) = matches.subcommand() {
        matches = below;
    }
    let has = |name: &str, source: ValueSource| {
        matches.ids().any(|id| id.as_str() == name) && matches.value_source(name) == Some(source)
    };
    if !has("admin", ValueSource::DefaultValue) {
        return None;
    }
    if has("bootstrap", ValueSource::CommandLine) {
        return matches.get_one::<String>("bootstrap").cloned();
    }
    let bootstrap = std::env::var_os("VLTAVA_BOOTSTRAP");
    if bootstrap.is_none()
        && std::env::var_os("VLTAVA_ADMIN").is_some_and(|it| it != DEFAULT_ADDRESS)
    {
        output::warn(&format!(
            "using {DEFAULT_ADDRESS}: VLTAVA_ADMIN is only for `vltava serve`; \
             set VLTAVA_BOOTSTRAP or --admin"
        ));
    }
    bootstrap.map(|it| it.to_string_lossy().into_owned())
}

/// Makes the admin listener of the cluster at `bootstrap` the default of `--admin`.
pub(crate) async fn set_default(bootstrap: &str) -> Result<(), CommandError> {
    set_default_within(bootstrap, TIMEOUT).await
}

/// Like [`set_default`], for a probe of `path`. A starting broker does not serve Kafka's protocol yet, and
/// may know no cluster id. So the error is the reason that the default port of its host gives, if that is
/// unavailable.
pub(crate) async fn set_default_for_probe(
    bootstrap: &str,
    path: &str,
    limit: Duration,
) -> Result<(), CommandError> {
    let Err(error) = set_default_within(bootstrap, limit).await else { return Ok(()) };
    let first = bootstrap.split(',').next().unwrap_or_default().trim();
    let Some(plain) = reachable_address(first, None) else { return Err(error) };
    for address in [format!("https://{plain}"), plain] {
        if let Ok(response) = get(&address, path, limit).await
            && response.status == 503
        {
            return Err(error_of(&address, &response));
        }
    }
    Err(error)
}

/// `limit` applies to each step of Kafka's protocol.
async fn set_default_within(bootstrap: &str, limit: Duration) -> Result<(), CommandError> {
    let located = async {
        let mut client = Client::connect_with(bootstrap, limit, security().clone()).await?;
        address(&mut client, TIMEOUT).await
    };
    let located = located.await.map_err(|error| {
        CommandError::Failed(format!("cannot find the admin listener of {bootstrap}: {error}"))
    })?;
    LOCATED.get_or_init(|| located);
    Ok(())
}

/// The address of the admin listener of the client's first broker.
pub(crate) async fn address(client: &mut Client, limit: Duration) -> Result<String, CommandError> {
    let (id, reported) = client.admin_listener().await?;
    let address = reachable_address(client.bootstrap(), reported.as_deref())
        .ok_or_else(|| wrong_address("the broker has none"))?;
    match cluster_id(&address, limit).await {
        Ok(own) if own.as_ref() == Some(&id) => Ok(address),
        Ok(_) => Err(wrong_address(&format!("{address} belongs to another cluster"))),
        Err(CommandError::Client(error)) if is_unreachable(&error) => {
            Err(wrong_address(&error.to_string()))
        }
        Err(error) => Err(error),
    }
}

fn wrong_address(reason: &str) -> CommandError {
    CommandError::Failed(format!("{reason}. Name it with --admin"))
}

/// Whether nothing responds at an address. Another address does not help against an error of TLS.
fn is_unreachable(error: &ClientError) -> bool {
    matches!(error, ClientError::Timeout { .. })
        || matches!(error, ClientError::Connect { error, .. } if error.kind() == ErrorKind::ConnectionRefused)
}

/// The id of the cluster that an admin listener belongs to.
pub(crate) async fn cluster_id(
    address: &str,
    limit: Duration,
) -> Result<Option<String>, CommandError> {
    let response = get(address, "/console/api/cluster", limit).await?;
    if response.status == 401 && !address.starts_with("https://") {
        let reason = error_of(address, &response).to_string();
        let advice = "If you log in with a client certificate, that listener needs TLS";
        return Err(CommandError::Failed(format!("{}. {advice}", reason.trim_end_matches('.'))));
    }
    let cluster: Cluster = read(address, &response)?;
    Ok(cluster.cluster_id)
}

/// Where a client of `broker` reaches the listener that it has `reported`, unless that is off.
fn reachable_address(broker: &str, reported: Option<&str>) -> Option<String> {
    // Release 1.0 reports nothing.
    let (scheme, listener) = reported.unwrap_or("http://0.0.0.0:9644").split_once("://")?;
    let (listener, (host, _)) = (listener.parse::<SocketAddr>().ok()?, broker.rsplit_once(':')?);
    Some(match scheme {
        // The certificate is known to be valid for this host.
        "https" => format!("https://{host}:{}", listener.port()),
        _ if listener.ip().is_unspecified() => format!("{host}:{}", listener.port()),
        _ => listener.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listener_is_reached_at_the_host_of_its_broker() {
        for (broker, reported, expected) in [
            ("a:1", Some("http://127.0.0.1:2"), Some("127.0.0.1:2")),
            ("[fd00::1]:1", Some("http://[::]:2"), Some("[fd00::1]:2")),
            ("a:1", Some("https://10.0.0.1:2"), Some("https://a:2")),
            ("a:1", Some("off"), None),
            ("a:1", None, Some("a:9644")),
        ] {
            assert_eq!(reachable_address(broker, reported).as_deref(), expected, "{reported:?}");
        }
    }
}
