//! `vltava acl`: the rules for what users may do.

use std::net::IpAddr;
use std::sync::Arc;

use clap::{Args, Subcommand};
use serde::Serialize;
use serde::de::DeserializeOwned;
use vltava_client::admin::Resource;
use vltava_client::{Client, ClientError, Versions, text};
use vltava_metadata::security::acl::{
    AclBinding, AclRules, CLUSTER_NAME, PatternType, Permission, ResourceType, SUBJECT_PREFIX,
    Verdict, WILDCARD, command,
};
use vltava_metadata::security::{Caller, Operation, Principal};
use vltava_protocol::messages::create_acls_request::AclCreation;
use vltava_protocol::messages::delete_acls_request::DeleteAclsFilter;
use vltava_protocol::messages::{CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};

use super::{ClientArgs, CommandError, output};

/// `ResourceType.ANY`, and the same of patterns, operations and permissions.
const ANY: i8 = 1;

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
  vltava acl remove User:ada read --topic orders")]
    Remove(RuleArgs),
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
    /// User:NAME, or User:* for everybody.
    #[arg(value_name = "PRINCIPAL")]
    principal: String,
    /// Operations: read, write, create, delete, alter, describe, cluster-action, describe-configs,
    /// alter-configs, idempotent-write, or all.
    #[arg(value_name = "OPERATION,...", value_delimiter = ',', value_parser = variant::<Operation>)]
    operations: Vec<Operation>,
    #[command(flatten)]
    resource: ResourceArgs,
    /// Address from which the user connects. By default, any.
    #[arg(long, value_name = "IP", default_value = WILDCARD)]
    host: String,
    #[command(flatten)]
    client: ClientArgs,
}

/// A resource. A name that ends in `*` is a prefix.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct ResourceArgs {
    /// A topic, all topics that begin like NAME*, or * for all.
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    /// A consumer group, likewise.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// A transactional id, likewise.
    #[arg(long, value_name = "NAME")]
    transactional_id: Option<String>,
    /// A subject of the schema registry, likewise. Its rules are listed as the topic subject:NAME.
    #[arg(long, value_name = "NAME")]
    subject: Option<String>,
    /// The cluster itself.
    #[arg(long)]
    cluster: bool,
}

/// `vltava acl list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Only the rules of this principal.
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
    let creation = |rule: &AclBinding| {
        AclCreation::default()
            .with_resource_type(rule.resource as i8)
            .with_resource_name(text(&rule.name))
            .with_resource_pattern_type(rule.pattern as i8)
            .with_principal(text(&rule.principal))
            .with_host(text(&rule.host))
            .with_operation(rule.operation as i8)
            .with_permission_type(rule.permission as i8)
    };
    let request = CreateAclsRequest::default().with_creations(rules.iter().map(creation).collect());
    let response = client.ask(Versions::of(1, 3), |_| request).await?;
    for (rule, result) in rules.iter().zip(&response.results) {
        let what = || rule.to_string();
        ClientError::check(what, result.error_code, result.error_message.as_ref())?;
    }
    print(&rules, args.client.json)
}

async fn remove(args: RuleArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let filter = |rule: &AclBinding| {
        DeleteAclsFilter::default()
            .with_resource_type_filter(rule.resource as i8)
            .with_resource_name_filter(Some(text(&rule.name)))
            .with_pattern_type_filter(rule.pattern as i8)
            .with_principal_filter(Some(text(&rule.principal)))
            .with_host_filter(Some(text(&rule.host)))
            .with_operation(rule.operation as i8)
            .with_permission_type(ANY)
    };
    let filters = args.rules(Permission::Allow)?.iter().map(filter).collect();
    let request = DeleteAclsRequest::default().with_filters(filters);
    let response = client.ask(Versions::of(1, 3), |_| request).await?;
    let mut removed = Vec::new();
    for result in &response.filter_results {
        let what = || "access rules".to_owned();
        ClientError::check(what, result.error_code, result.error_message.as_ref())?;
        for rule in &result.matching_acls {
            let (name, principal) = (rule.resource_name.to_string(), rule.principal.to_string());
            let codes =
                [rule.resource_type, rule.pattern_type, rule.operation, rule.permission_type];
            removed.extend(binding(codes, name, principal, rule.host.to_string()));
        }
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
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let response = client.ask(Versions::of(1, 3), |_| request).await?;
    ClientError::check(
        || "access rules".to_owned(),
        response.error_code,
        response.error_message.as_ref(),
    )?;
    let rules = response.resources.iter().flat_map(|resource| {
        resource.acls.iter().filter_map(|acl| {
            let codes =
                [resource.resource_type, resource.pattern_type, acl.operation, acl.permission_type];
            let (principal, host) = (acl.principal.to_string(), acl.host.to_string());
            binding(codes, resource.resource_name.to_string(), principal, host)
        })
    });
    Ok(rules.collect())
}

/// A rule from its codes: resource type, pattern type, operation and permission type.
fn binding(
    [resource, pattern, operation, permission]: [i8; 4],
    name: String,
    principal: String,
    host: String,
) -> Option<AclBinding> {
    Some(AclBinding {
        resource: ResourceType::from_code(resource)?,
        pattern: PatternType::from_code(pattern)?,
        operation: Operation::from_code(operation)?,
        permission: Permission::from_code(permission)?,
        name,
        principal,
        host,
    })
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
    let host: IpAddr = args.host.parse().unwrap_or(IpAddr::from([0, 0, 0, 0]));
    let caller = Caller { principal: Principal::User(Arc::from(user)), host };
    let mut acls = AclRules::default();
    for rule in rules(&mut client).await? {
        acls.insert(rule);
    }
    let (super_users, is_open) = settings(&mut client).await?;
    let mut explained = Vec::new();
    for operation in &args.operations {
        let grant = command::grant(&args.principal, *operation, kind, &name);
        let (is_allowed, why) = match acls.decide(&caller, *operation, kind, &name) {
            _ if super_users.contains(&args.principal) => {
                (true, "the principal is in super.users".to_owned())
            }
            Verdict::Allowed(rule) => (true, rule.to_string()),
            Verdict::Denied(rule) => (false, format!("{rule}. A deny wins over every allow")),
            Verdict::NoRule if is_open && kind != ResourceType::Cluster => (
                true,
                "there is no rule for it, and allow.everyone.if.no.acl.found is set".to_owned(),
            ),
            Verdict::Unmatched | Verdict::NoRule => {
                (false, format!("no rule allows it. To grant it: {grant}"))
            }
        };
        explained.push(Decision { operation: *operation, allowed: is_allowed, why });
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

/// The super users of the broker that answers, and whether it allows what has no rule.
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
