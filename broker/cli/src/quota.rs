//! `vltava quota`: the rates that users, client ids and addresses get from each node.

use std::collections::BTreeMap;
use std::net::IpAddr;

use clap::{Args, Subcommand};
use serde::Serialize;
use vltava_client::{Client, ClientError};
use vltava_findings::quotas::{parse_rate, rate_text};
use vltava_metadata::decide::quotas::entity;
use vltava_metadata::quotas::{Name, Quota, QuotaEntity, QuotaKey, QuotaValues, Quotas, Rate};

use super::{ClientArgs, CommandError, output};

/// `vltava quota`.
#[derive(Debug, Subcommand)]
pub enum QuotaCommand {
    /// Set quotas of a user, a client id, both, or an address. Each node enforces them separately.
    #[command(after_help = "Keys:
  producer_byte_rate         bytes written per second; may end with kB, MB, GB, KiB, MiB or GiB
  consumer_byte_rate         bytes read per second; takes the same units
  request_percentage         processing time, in percent of one core
  controller_mutation_rate   partitions created or deleted per second
  connection_creation_rate   new connections per second; only for an address

Examples:
  vltava quota set --user ada producer_byte_rate=10MB consumer_byte_rate=20MB
  vltava quota set --default-user request_percentage=50
  vltava quota set --default-ip connection_creation_rate=20")]
    Set(SetArgs),
    /// Delete quotas.
    #[command(after_help = "Examples:
  vltava quota delete --user ada producer_byte_rate
  vltava quota delete --user ada --client-id backfill")]
    Delete(DeleteArgs),
    /// List all quotas.
    #[command(after_help = "Examples:
  vltava quota list
  vltava quota list --json")]
    List(ClientArgs),
    /// Show which quotas apply to a client, and which other clients count against them.
    #[command(after_help = "Examples:
  vltava quota explain --user ada --client-id backfill
  vltava quota explain --ip 10.0.0.7")]
    Explain(ExplainArgs),
}

/// What quotas are set for.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
struct EntityArgs {
    /// A user. Clients that do not log in are ANONYMOUS.
    #[arg(long, value_name = "NAME", conflicts_with = "default_user", value_parser = parse_user)]
    user: Option<String>,
    /// Each user that has no quota of its own.
    #[arg(long)]
    default_user: bool,
    /// A client id. Requests over HTTP have the id http.
    #[arg(long, value_name = "ID", conflicts_with = "default_client_id")]
    client_id: Option<String>,
    /// Each client id that has no quota of its own.
    #[arg(long)]
    default_client_id: bool,
    /// An address.
    #[arg(long, value_name = "ADDRESS", conflicts_with = "default_ip")]
    ip: Option<IpAddr>,
    /// Each address that has no quota of its own.
    #[arg(long)]
    default_ip: bool,
}

/// `vltava quota set`.
#[derive(Debug, Args)]
pub struct SetArgs {
    #[command(flatten)]
    entity: EntityArgs,
    /// The quotas to set. Other quotas of the same user, client id or address are not changed.
    #[arg(required = true, value_name = "KEY=VALUE", value_parser = parse_quota)]
    quotas: Vec<(QuotaKey, Rate)>,
    #[command(flatten)]
    client: ClientArgs,
}

/// `vltava quota delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    #[command(flatten)]
    entity: EntityArgs,
    /// The quotas to delete. By default, all quotas of this user, client id or address are deleted.
    #[arg(value_name = "KEY", value_parser = parse_key)]
    keys: Vec<QuotaKey>,
    #[command(flatten)]
    client: ClientArgs,
}

/// `vltava quota explain`.
#[derive(Debug, Args)]
pub struct ExplainArgs {
    /// The user of the client.
    #[arg(long, value_name = "NAME", default_value = "ANONYMOUS", value_parser = parse_user)]
    user: String,
    /// The client id. By default, an id that has no quota of its own is assumed.
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// The IP address of the client.
    #[arg(long, value_name = "ADDRESS")]
    ip: Option<IpAddr>,
    #[command(flatten)]
    client: ClientArgs,
}

/// A quota in the JSON of all commands.
#[derive(Serialize)]
struct QuotaJson<'a> {
    /// Names by entity type; null is the default.
    entity: BTreeMap<&'static str, Option<&'a str>>,
    key: QuotaKey,
    value: f64,
}

pub async fn run(command: QuotaCommand) -> Result<(), CommandError> {
    match command {
        QuotaCommand::Set(args) => set(args).await,
        QuotaCommand::Delete(args) => delete(args).await,
        QuotaCommand::List(args) => list(args).await,
        QuotaCommand::Explain(args) => explain(args).await,
    }
}

impl EntityArgs {
    fn entity(&self) -> QuotaEntity {
        let name = |name: Option<String>, is_default: bool| {
            name.map(Name::Exact).or(is_default.then_some(Name::Default))
        };
        QuotaEntity {
            user: name(self.user.clone(), self.default_user),
            client_id: name(self.client_id.clone(), self.default_client_id),
            ip: name(self.ip.map(|ip| ip.to_canonical().to_string()), self.default_ip),
        }
    }
}

/// Also takes a principal, as `vltava acl` writes it: a quota for that text would limit nobody.
fn parse_user(text: &str) -> Result<String, String> {
    let name = text.strip_prefix("User:").unwrap_or(text);
    if name.is_empty() { Err("the name is empty".to_owned()) } else { Ok(name.to_owned()) }
}

fn parse_key(name: &str) -> Result<QuotaKey, String> {
    let keys = || QuotaKey::ALL.map(QuotaKey::name).join(", ");
    QuotaKey::named(name).ok_or_else(|| format!("the keys are {}", keys()))
}

fn parse_quota(text: &str) -> Result<(QuotaKey, Rate), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    let key = parse_key(key)?;
    Ok((key, parse_rate(key, value).ok_or("the value must be a positive number")?))
}

/// The quotas of the cluster. Entities and keys that only other brokers know are left out with a warning.
async fn quotas(client: &mut Client) -> Result<Quotas, ClientError> {
    let mut quotas = Quotas::default();
    for (parts, values) in client.quotas().await? {
        let known = |(key, value): (&String, &f64)| QuotaKey::named(key).zip(Rate::new(*value));
        let known: QuotaValues = values.iter().filter_map(known).collect();
        if known.len() < values.len() {
            output::warn(&format!("cannot show all of the quotas {values:?}"));
        }
        match entity(&parts.into_iter().collect::<Vec<_>>()) {
            Ok(entity) => quotas.set(entity, known),
            Err(reason) => output::warn(&format!("cannot show a quota: {reason}")),
        }
    }
    Ok(quotas)
}

/// Sets or deletes these quotas, and prints them.
async fn alter(
    (client, args): (&mut Client, &ClientArgs),
    entity: &QuotaEntity,
    quotas: &[(QuotaKey, Rate)],
    is_set: bool,
) -> Result<(), CommandError> {
    let parts = entity.parts().map(|(kind, name)| (kind.to_owned(), name.exact().map(Into::into)));
    let value =
        |(key, rate): &(QuotaKey, Rate)| (key.name().to_owned(), is_set.then_some(rate.get()));
    let values: Vec<_> = quotas.iter().map(value).collect();
    client.alter_quotas(&parts.collect(), &values, false).await?;
    if args.json {
        let quotas = quotas.iter().map(|(key, rate)| json(entity, *key, *rate));
        return output::json(&quotas.collect::<Vec<_>>());
    }
    quotas.iter().try_for_each(|(key, rate)| {
        let state = if is_set {
            format!("is {} on each node", rate_text(*key, rate.get()))
        } else {
            "deleted".to_owned()
        };
        output::line(&format!("{} of {entity} {state}", key.name()))
    })
}

fn json(entity: &QuotaEntity, key: QuotaKey, rate: Rate) -> QuotaJson<'_> {
    let entity = entity.parts().map(|(kind, name)| (kind, name.exact())).collect();
    QuotaJson { entity, key, value: rate.get() }
}

async fn set(args: SetArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    alter((&mut client, &args.client), &args.entity.entity(), &args.quotas, true).await
}

async fn delete(args: DeleteArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let entity = args.entity.entity();
    let mut values = quotas(&mut client).await?.get(&entity).cloned().unwrap_or_default();
    let missing = args.keys.iter().find(|key| !values.contains_key(key)).map(|key| key.name());
    if let Some(missing) = missing.or(values.is_empty().then_some("quota")) {
        return Err(CommandError::Failed(format!("{entity} has no {missing}")));
    }
    values.retain(|key, _| args.keys.is_empty() || args.keys.contains(key));
    let values: Vec<_> = values.into_iter().collect();
    alter((&mut client, &args.client), &entity, &values, false).await
}

async fn list(args: ClientArgs) -> Result<(), CommandError> {
    let quotas = quotas(&mut args.connect().await?).await?;
    let all = quotas
        .entries()
        .flat_map(|(entity, values)| values.iter().map(move |(key, rate)| (entity, *key, *rate)));
    if args.json {
        let all = all.map(|(entity, key, rate)| json(entity, key, rate));
        return output::json(&all.collect::<Vec<_>>());
    }
    let rows = all.map(|(entity, key, rate)| {
        vec![entity.to_string(), key.name().to_owned(), rate_text(key, rate.get())]
    });
    output::table(&["SET FOR", "QUOTA", "PER NODE"], rows.collect())
}

async fn explain(args: ExplainArgs) -> Result<(), CommandError> {
    let quotas = quotas(&mut args.client.connect().await?).await?;
    let client_id = args.client_id.as_deref().unwrap_or_default();
    let applying = QuotaKey::ALL.into_iter().filter_map(|key| match key {
        QuotaKey::ConnectionCreationRate => {
            Some((key, quotas.of_address(args.ip?).into_iter().collect()))
        }
        _ => Some((key, quotas.of_client(key, &args.user, client_id))),
    });
    let applying: Vec<(QuotaKey, Vec<Quota>)> = applying.collect();
    if args.client.json {
        let all = applying.iter().flat_map(|(key, quotas)| {
            quotas.iter().map(|quota| json(&quota.entity, *key, quota.rate))
        });
        return output::json(&all.collect::<Vec<_>>());
    }
    let mut rows = Vec::new();
    for (key, quotas) in applying {
        if quotas.is_empty() {
            rows.push([key.name(), "unlimited", "-", "-"].map(str::to_owned).to_vec());
        }
        for Quota { entity, rate } in quotas {
            let (rate, shared) = (rate_text(key, rate.get()), shared_by(&entity).to_owned());
            rows.push(vec![key.name().to_owned(), rate, entity.to_string(), shared]);
        }
    }
    output::table(&["QUOTA", "PER NODE", "SET FOR", "SHARED BY"], rows)
}

fn shared_by(entity: &QuotaEntity) -> &'static str {
    match (&entity.user, &entity.client_id) {
        (Some(_), Some(_)) => "the user's clients with this id",
        (Some(_), None) => "all clients of the user",
        (None, Some(_)) => "all clients with this id",
        (None, None) => "all clients at the address",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_may_be_written_as_a_principal() {
        assert_eq!(["ada", "User:ada"].map(|it| parse_user(it).unwrap()), ["ada", "ada"]);
        assert!(parse_user("User:").is_err());
    }

    #[test]
    fn only_byte_rates_take_units() {
        for (text, expected) in [
            ("producer_byte_rate=1.1MB", Some(1_100_000.0)),
            ("consumer_byte_rate=2MiB", Some(2_097_152.0)),
            ("request_percentage=0.5", Some(0.5)),
            ("request_percentage=1MB", None),
            ("producer_byte_rate=0", None),
            ("producer_byte_rate=inf", None),
            ("producer_rate=1", None),
            ("producer_byte_rate", None),
        ] {
            assert_eq!(parse_quota(text).ok().map(|(_, rate)| rate), expected.and_then(Rate::new));
        }
    }
}
