//! `vltava acl`: the rules for what users may do.

use std::net::IpAddr;
use std::sync::Arc;

use clap::{Args, Subcommand};
use serde::Serialize;
use serde::de::DeserializeOwned;
use vltava_client::acls::{ANY, Acl};
use vltava_client::admin::Resource;
use vltava_client::{Client, ClientError};
use vltava_metadata::security::acl::{
    AclBinding, AclRules, Authorization, CLUSTER_NAME, PatternType, Permission, ResourceType,
    SUBJECT_PREFIX, WILDCARD, command,
};
use vltava_metadata::security::{Caller, Operation, Principal};
use vltava_mirror::{decode_acl, encode_acl};

use super::{ClientArgs, CommandError, output};

const HOST_CAVEAT: &str = " (some rules depend on the client's address: repeat this with --host)";

/// `vltava acl`.
#[derive(Debug, Subcommand)]
#[command(
    after_help = "Deny rules override allow rules. Read, write, delete and alter also allow describe."
)]
pub enum AclCommand {
    /// Allow a user operations on a resource.
    #[command(after_help = "Examples:
  vltava acl allow User:ada read --topic orders
  vltava acl allow User:ada read --group 'billing*'
  vltava acl allow User:ada write --subject 'orders-*'
  vltava acl allow 'User:*' describe,read --topic 'public.*'")]
    Allow(RuleArgs),
    /// Deny a user operations on a resource.
    #[command(after_help = "Examples:
  vltava acl deny User:eve all --topic orders --host 10.0.0.7")]
    Deny(RuleArgs),
    /// Remove rules, whether they allow or deny.
    #[command(after_help = "Examples:
  vltava acl remove User:ada read --topic orders
  vltava acl remove User:ada read --topic orders --only deny")]
    Remove(RemoveArgs),
    /// List the rules.
    #[command(after_help = "Examples:
  vltava acl list --principal User:ada")]
    List(ListArgs),
    /// Show which rule decides, and which command would grant access.
    #[command(after_help = "Examples:
  vltava acl explain User:ada write --topic orders")]
    Explain(RuleArgs),
}

/// The principal, the operations and the resource of rules.
#[derive(Debug, Args)]
pub struct RuleArgs {
    /// User:NAME, or User:* for all users.
    #[arg(value_name = "PRINCIPAL")]
    principal: String,
    /// Operations: read, write, create, delete, alter, describe, cluster-action, describe-configs,
    /// alter-configs, idempotent-write, or all.
    #[arg(value_name = "OPERATION,...", value_delimiter = ',', value_parser = variant::<Operation>)]
    operations: Vec<Operation>,
    #[command(flatten)]
    resource: ResourceArgs,
    /// Address from which the user connects. A rule can also have a range, such as 10.0.0.0/8, and by
    /// default applies to all addresses.
    #[arg(long, value_name = "IP", default_value = WILDCARD)]
    host: String,
    #[command(flatten)]
    client: ClientArgs,
}

/// `vltava acl remove`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    #[command(flatten)]
    rule: RuleArgs,
    /// Remove only the rules that allow, or only those that deny.
    #[arg(long, value_name = "allow|deny", value_parser = variant::<Permission>)]
    only: Option<Permission>,
    /// Treat a * at the end of the name as a literal character. Other tools can create such rules.
    #[arg(long)]
    literal: bool,
}

/// A resource. A name that ends in `*` is a prefix.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct ResourceArgs {
    /// A topic name, a prefix followed by *, or * for all topics.
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    /// A group id, a prefix followed by *, or * for all groups.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// A transactional id, a prefix followed by *, or * for all ids.
    #[arg(long, value_name = "NAME")]
    transactional_id: Option<String>,
    /// A subject of the schema registry, a prefix followed by *, or * for all subjects. Its rules are listed
    /// as the topic subject:NAME.
    #[arg(long, value_name = "NAME")]
    subject: Option<String>,
    /// The cluster itself.
    #[arg(long)]
    cluster: bool,
    /// A delegation token. Such rules come from Apache Kafka, and have no effect here.
    #[arg(long, value_name = "ID")]
    delegation_token: Option<String>,
    /// A user, as the owner of delegation tokens. Such rules come from Apache Kafka, and have no effect here.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
}

/// `vltava acl list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// List only the rules of this principal.
    #[arg(long, value_name = "PRINCIPAL")]
    principal: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

impl ResourceArgs {
    fn pattern(&self) -> (ResourceType, PatternType, String) {
        let subject = self.subject.as_ref().map(|name| format!("{SUBJECT_PREFIX}{name}"));
        let named = [
            (ResourceType::Topic, &subject),
            (ResourceType::Topic, &self.topic),
            (ResourceType::Group, &self.group),
            (ResourceType::TransactionalId, &self.transactional_id),
            (ResourceType::DelegationToken, &self.delegation_token),
            (ResourceType::User, &self.user),
        ];
        let named = named.into_iter().find_map(|(kind, name)| Some((kind, name.as_ref()?)));
        let Some((kind, name)) = named else {
            return (ResourceType::Cluster, PatternType::Literal, CLUSTER_NAME.to_owned());
        };
        match name.strip_suffix(WILDCARD).filter(|prefix| !prefix.is_empty()) {
            Some(prefix) => (kind, PatternType::Prefixed, prefix.to_owned()),
            None => (kind, PatternType::Literal, name.clone()),
        }
    }
}

impl RuleArgs {
    fn rules(&self, permission: Permission) -> Result<Vec<AclBinding>, CommandError> {
        let (resource, pattern, name) = self.resource.pattern();
        let rule = |operation: &Operation| {
            let rule = AclBinding {
                resource,
                pattern,
                name: name.clone(),
                principal: self.principal.clone(),
                host: self.host.clone(),
                operation: *operation,
                permission,
            };
            rule.checked().map_err(|error| CommandError::Usage(error.to_string()))
        };
        self.operations.iter().map(rule).collect()
    }
}

/// Parses the name of an enum variant, as it is spelled in JSON.
fn variant<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    serde_json::from_value(text.into()).map_err(|error| error.to_string())
}

pub async fn run(command: AclCommand) -> Result<(), CommandError> {
    match command {
        AclCommand::Allow(args) => create(args, Permission::Allow).await,
        AclCommand::Deny(args) => create(args, Permission::Deny).await,
        AclCommand::Remove(args) => remove(args).await,
        AclCommand::List(args) => list(args).await,
        AclCommand::Explain(args) => explain(args).await,
    }
}

async fn create(args: RuleArgs, permission: Permission) -> Result<(), CommandError> {
    let rules = args.rules(permission)?;
    let mut client = args.client.connect().await?;
    let results = client.create_acls(&rules.iter().map(encode_acl).collect::<Vec<_>>()).await?;
    for (rule, result) in rules.iter().zip(results) {
        if let Err(ClientError::Rejected { code, message, .. }) = result {
            return Err(ClientError::Rejected { what: rule.to_string(), code, message }.into());
        }
    }
    print(&rules, args.client.json)
}

async fn remove(RemoveArgs { rule: args, only, literal }: RemoveArgs) -> Result<(), CommandError> {
    let mut rules = args.rules(Permission::Allow)?;
    for rule in rules.iter_mut().filter(|rule| literal && rule.pattern == PatternType::Prefixed) {
        rule.pattern = PatternType::Literal;
        rule.name += WILDCARD;
    }
    let mut client = args.client.connect().await?;
    let permission = only.map_or(ANY, |only| only as i8);
    let filters: Vec<_> = rules.iter().map(|rule| Acl { permission, ..encode_acl(rule) }).collect();
    let mut removed = Vec::new();
    for result in client.delete_acls(&filters).await? {
        removed.extend(result?.iter().filter_map(decode_acl));
    }
    if removed.is_empty() {
        return Err(CommandError::Failed("there is no such rule".to_owned()));
    }
    print(&removed, args.client.json)
}

async fn list(args: ListArgs) -> Result<(), CommandError> {
    if let Some(principal) = args.principal.as_ref().filter(|it| !it.starts_with("User:")) {
        return Err(invalid_principal(principal));
    }
    let mut client = args.client.connect().await?;
    let mut rules = rules(&mut client).await?;
    rules.retain(|rule| args.principal.as_ref().is_none_or(|it| *it == rule.principal));
    print(&rules, args.client.json)
}

fn invalid_principal(principal: &str) -> CommandError {
    CommandError::Usage(format!("invalid principal {principal:?}: write User:NAME"))
}

/// All rules of the cluster.
pub(crate) async fn rules(client: &mut Client) -> Result<Vec<AclBinding>, ClientError> {
    Ok(client.acls().await?.iter().filter_map(decode_acl).collect())
}

fn print(rules: &[AclBinding], is_json: bool) -> Result<(), CommandError> {
    if is_json {
        return output::json(&rules);
    }
    for rule in rules {
        output::line(&rule.to_string())?;
    }
    Ok(())
}

/// The decision on one operation, in `vltava acl explain`.
#[derive(Serialize)]
struct Decision {
    operation: Operation,
    allowed: bool,
    why: String,
}

/// Evaluates the rules as a broker does, and prints the reasons.
async fn explain(args: RuleArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let (kind, _, name) = args.resource.pattern();
    let name = args.resource.topic.clone().unwrap_or(name);
    let user = args.principal.strip_prefix("User:").filter(|user| !user.is_empty());
    let user = user.ok_or_else(|| invalid_principal(&args.principal))?;
    let host = if args.host == WILDCARD { "0.0.0.0" } else { args.host.as_str() };
    let host: IpAddr = host.parse().map_err(|_| {
        CommandError::Usage(format!("invalid host {host:?}: write the IP address of one client"))
    })?;
    let caller = Caller { principal: Principal::User(Arc::from(user)), host };
    let mut acls = AclRules::default();
    let mut has_hosts = false;
    for rule in rules(&mut client).await? {
        let is_for_user = rule.principal == args.principal || rule.principal == "User:*";
        has_hosts |= is_for_user && rule.resource == kind && rule.host != WILDCARD;
        acls.insert(rule);
    }
    let (super_users, is_open) = settings(&mut client).await?;
    // The advice must not open to all addresses what is restricted to some.
    let (option, caveat) = match args.host.as_str() {
        WILDCARD if has_hosts && !super_users.contains(&args.principal) => {
            (" --host IP".to_owned(), HOST_CAVEAT)
        }
        WILDCARD => (String::new(), ""),
        _ => (format!(" --host {host}"), ""),
    };
    let mut explained = Vec::new();
    for operation in &args.operations {
        let grant = command::grant(&args.principal, *operation, kind, &name);
        let (is_allowed, why) = match acls.decide(&caller, *operation, kind, &name) {
            _ if super_users.contains(&args.principal) => {
                (true, "the principal is in super.users".to_owned())
            }
            Authorization::Allowed(rule) => (true, rule.to_string()),
            Authorization::Denied(rule) => {
                (false, format!("{rule}. A deny rule overrides all allow rules"))
            }
            Authorization::NoRule if is_open && kind != ResourceType::Cluster => (
                true,
                "there is no rule for it, and allow.everyone.if.no.acl.found is set".to_owned(),
            ),
            Authorization::Unmatched | Authorization::NoRule => {
                (false, format!("no rule allows it. To grant it: {grant}{option}"))
            }
        };
        explained.push(Decision { operation: *operation, allowed: is_allowed, why: why + caveat });
    }
    if args.client.json {
        return output::json(&explained);
    }
    for Decision { operation, allowed, why } in explained {
        let verdict = if allowed { "allowed" } else { "denied" };
        output::line(&format!("{operation:?}: {verdict}: {why}"))?;
    }
    Ok(())
}

/// The super users of the broker that responds, and whether it allows what has no rule.
async fn settings(client: &mut Client) -> Result<(Vec<String>, bool), ClientError> {
    let cluster = client.cluster(Some(&[]), false).await?;
    let Some(node) = cluster.nodes.first() else { return Ok((Vec::new(), false)) };
    let described = client.describe_configs(&[Resource::Broker(node.id)]).await?;
    let entries = described.into_iter().next().transpose()?.unwrap_or_default();
    let value = |name: &str| {
        let entry = entries.iter().find(|entry| entry.name == name);
        entry.and_then(|entry| entry.value.clone()).unwrap_or_default()
    };
    let super_users = value("super.users").split(';').map(|user| user.trim().to_owned()).collect();
    Ok((super_users, value("allow.everyone.if.no.acl.found") == "true"))
}
