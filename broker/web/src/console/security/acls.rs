//! ACLs: the list, and the changes that create and delete them.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::Query;
use serde::{Deserialize, Serialize};
use vltava_access::Access;
use vltava_findings::rules::Commands;
use vltava_findings::text::{self, name};
use vltava_metadata::MetadataImage;
use vltava_metadata::decide::security::{AclFilter, PatternFilter, create_acls};
use vltava_metadata::security::Operation;
use vltava_metadata::security::acl::command::word;
use vltava_metadata::security::acl::{
    AclBinding, AclError, CLUSTER_NAME, PatternType, Permission, ResourceType, SUBJECT_PREFIX,
    USER, WILDCARD,
};
use vltava_metadata::shell;

use super::consequences::{Transition, pattern_text, resource_text};
use super::permissions::{self, Enforcement, blocking};
use crate::console::change::{Change, Effect, Preview};
use crate::console::context::RequestContext;
use crate::console::error::ApiError;
use crate::console::list::{ListParams, Page};

/// The longest principal and resource name of a new rule. The subject of a certificate may be long.
const NAME_BYTES_MAX: usize = 1_024;

/// `?user=&resource=&name=`: only the rules that apply to a user, and to a resource. These include the rules
/// for all users, for all names, and for prefixes.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct AclParams {
    /// With or without `User:`.
    user: String,
    /// A [`ResourceType`], or `subject`.
    resource: String,
    name: String,
}

/// `GET /console/api/acls`.
#[derive(Serialize)]
pub(super) struct AclList {
    #[serde(flatten)]
    page: Page<AclBinding>,
    enforcement: Enforcement,
    /// `allow.everyone.if.no.acl.found`.
    allows_without_acl: bool,
    may_change: bool,
}

pub(super) async fn list(
    cx: RequestContext,
    Query(params): Query<ListParams>,
    Query(only): Query<AclParams>,
) -> Result<Json<AclList>, ApiError> {
    let image = permissions::users_and_acls(cx.access())?;
    let enforcement = Enforcement::of(cx.access());
    let page = blocking(&cx, move |_| {
        let (applies, matches) = (only.filter(), params.filter());
        let rules = image.acls.iter().filter(|rule| {
            enforcement != Enforcement::Off
                && applies(rule)
                && (matches(&rule.principal) || matches(&rule.name))
        });
        let Page { rows, total, unanswered } =
            params.page(rules.collect::<Vec<&AclBinding>>(), Vec::new(), &|a, b| {
                compare(&params.sort, a, b)
            });
        Page { rows: rows.into_iter().cloned().collect(), total, unanswered }
    });
    Ok(Json(AclList {
        page: page.await?,
        enforcement,
        allows_without_acl: cx.access().config().allow_everyone_if_no_acl_found,
        may_change: enforcement != Enforcement::Off && permissions::may_change_security(&cx),
    }))
}

impl AclParams {
    fn filter(&self) -> impl Fn(&AclBinding) -> bool {
        let user = self.user.strip_prefix(USER).unwrap_or(&self.user);
        let is_subject = self.resource == "subject";
        let (kind, prefix) =
            if is_subject { ("topic", SUBJECT_PREFIX) } else { (self.resource.as_str(), "") };
        let resource = serde_json::from_value(kind.into()).ok();
        let name = (!self.name.is_empty()).then(|| format!("{prefix}{}", self.name));
        let filter =
            AclFilter { resource, pattern: PatternFilter::Match, name, ..AclFilter::default() };
        move |rule| {
            let named = rule.principal.strip_prefix(USER).unwrap_or_default();
            let has_type = match resource {
                None => kind.is_empty(),
                Some(ResourceType::Topic) => {
                    rule.name == WILDCARD || rule.name.starts_with(SUBJECT_PREFIX) == is_subject
                }
                Some(_) => true,
            };
            has_type
                && (user.is_empty() || [user, WILDCARD].contains(&named))
                && filter.matches(rule)
        }
    }
}

fn compare(column: &str, a: &AclBinding, b: &AclBinding) -> Ordering {
    let by_column = match column {
        "permission" => b.permission.cmp(&a.permission),
        "operation" => a.operation.cmp(&b.operation),
        "resource" => a.resource.cmp(&b.resource),
        "name" => a.name.cmp(&b.name),
        "host" => a.host.cmp(&b.host),
        _ => Ordering::Equal,
    };
    by_column
        .then_with(|| (&a.principal, a.resource, &a.name).cmp(&(&b.principal, b.resource, &b.name)))
        .then_with(|| a.cmp(b))
}

/// `POST /console/api/changes/create-acls`: a rule for each operation.
#[derive(Deserialize)]
pub(super) struct CreateAcls {
    /// A user, with or without `User:`.
    principal: String,
    permission: Permission,
    operations: BTreeSet<Operation>,
    resource: ResourceType,
    pattern: PatternType,
    /// Ignored for the cluster, like `pattern`.
    name: String,
    host: String,
}

impl CreateAcls {
    /// The rules; at least one.
    fn rules(&self) -> Result<Vec<AclBinding>, ApiError> {
        let user = self.principal.strip_prefix(USER).unwrap_or(&self.principal);
        check_text("principal", user)?;
        let (pattern, name) = match self.resource {
            ResourceType::Cluster => (PatternType::Literal, CLUSTER_NAME),
            _ => (self.pattern, self.name.as_str()),
        };
        check_text("name", name)?;
        if name.ends_with(WILDCARD) && (pattern, name) != (PatternType::Literal, WILDCARD) {
            let error = "A `*` only matches itself here. For a prefix, omit it and choose \
                         \"Names that start with\".";
            return Err(ApiError::field("name", error));
        }
        if self.operations.is_empty() {
            return Err(ApiError::field("operations", "Choose at least one operation."));
        }
        let rule = |operation: &Operation| AclBinding {
            resource: self.resource,
            pattern,
            name: name.to_owned(),
            principal: format!("{USER}{user}"),
            host: self.host.clone(),
            operation: *operation,
            permission: self.permission,
        };
        self.operations.iter().map(|it| rule(it).checked().map_err(|it| rejection(&it))).collect()
    }
}

/// Rejects a name with which a rule would not match what its author sees.
fn check_text(field: &str, text: &str) -> Result<(), ApiError> {
    let error = if text.is_empty() {
        "Enter a name, or `*` for all.".to_owned()
    } else if text.len() > NAME_BYTES_MAX {
        format!("A name must not exceed {NAME_BYTES_MAX} bytes.")
    } else if text.trim() != text || text.contains(shell::is_hidden) {
        "The name starts or ends with a space, or contains an invisible character.".to_owned()
    } else {
        return Ok(());
    };
    Err(ApiError::field(field, error))
}

fn rejection(error: &AclError) -> ApiError {
    let field = match error {
        AclError::Principal(_) => "principal",
        AclError::Host(_) => "host",
        AclError::NoName | AclError::Cluster => "name",
        AclError::Operation(..) => "operations",
    };
    ApiError::field(field, text::sentence(&error.to_string()))
}

impl Change for CreateAcls {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        let image = image_to_change(cx.access())?;
        let mut rules = self.rules()?;
        rules.retain(|rule| !image.acls.contains(rule));
        let Some(first) = rules.first() else {
            return Err(ApiError::field("operations", "These ACLs exist already."));
        };
        create_acls(&image, &rules)?;
        let operations: Vec<_> = rules.iter().map(|rule| rule.operation).collect();
        let command = command(&cx.commands(), &word(&first.permission), first, &operations);
        blocking(cx, move |access| Preview { command, ..creation(access, image, &rules) }).await
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        Ok(cx.access().clone().create_acls(self.rules()?).await?)
    }
}

/// The preview of new rules that differ only in their operations, without its command.
fn creation(access: &Access, image: Arc<MetadataImage>, rules: &[AclBinding]) -> Preview {
    let transition = Transition::new(access, image, |after| {
        let acls = Arc::make_mut(&mut after.acls);
        for rule in rules {
            acls.insert(rule.clone());
        }
    });
    let first = &rules[0];
    let mut warnings = losses(&transition, first);
    let revokes_permissions = first.permission == Permission::Deny || !warnings.is_empty();
    for surprise in rules.iter().flat_map(|rule| transition.surprises_of_new(rule)) {
        if !warnings.contains(&surprise) {
            warnings.push(surprise);
        }
    }
    warnings.extend(transition.dry_run());
    Preview {
        effects: rules.iter().map(|it| Effect::added(subject(it), grant_text(it))).collect(),
        warnings,
        command: String::new(),
        confirm_name: revokes_permissions.then(|| confirm_name(first)),
    }
}

/// `POST /console/api/changes/delete-acl`.
#[derive(Deserialize)]
pub(super) struct DeleteAcl {
    /// A row of the list.
    rule: AclBinding,
}

impl Change for DeleteAcl {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        let image = image_to_change(cx.access())?;
        let rule = self.rule.clone();
        if !image.acls.contains(&rule) {
            return Err(ApiError::NotFound("This ACL does not exist.".to_owned()));
        }
        // `vltava acl remove` removes a rule whether it allows or denies.
        let has_opposite = [Permission::Allow, Permission::Deny]
            .into_iter()
            .all(|permission| image.acls.contains(&AclBinding { permission, ..rule.clone() }));
        let only = format!(" --only {}", word(&rule.permission));
        let what = format!("remove{}", if has_opposite { only.as_str() } else { "" });
        let command = command(&cx.commands(), &what, &rule, &[rule.operation]);
        let warnings = blocking(cx, move |access| {
            let remove = |after: &mut MetadataImage| Arc::make_mut(&mut after.acls).remove(&rule);
            let transition = Transition::new(access, image, remove);
            let mut warnings = losses(&transition, &rule);
            warnings.extend(transition.surprise_of_deleted(&rule));
            warnings.extend(transition.dry_run());
            warnings
        });
        Ok(Preview {
            effects: vec![Effect::removed(subject(&self.rule), grant_text(&self.rule))],
            warnings: warnings.await?,
            command,
            confirm_name: Some(confirm_name(&self.rule)),
        })
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        let AclBinding { resource, pattern, name, principal, host, operation, permission } =
            self.rule.clone();
        let filter = AclFilter {
            resource: Some(resource),
            pattern: PatternFilter::Only(pattern),
            name: Some(name),
            principal: Some(principal),
            host: Some(host),
            operation: Some(operation),
            permission: Some(permission),
        };
        cx.access().clone().delete_acls(vec![filter]).await?;
        Ok(())
    }
}

/// Like Kafka's API, rejects changes without an authorizer.
fn image_to_change(access: &Access) -> Result<Arc<MetadataImage>, ApiError> {
    if !access.has_authorizer() {
        let error = "This node has no authorizer: set `authorizer.class.name` first.";
        return Err(ApiError::Conflict(error.to_owned()));
    }
    permissions::users_and_acls_to_change(access)
}

/// The warnings about those who lose permissions or protection, the visitor first.
fn losses(transition: &Transition<'_>, rule: &AclBinding) -> Vec<String> {
    let of_resource = transition.own_loss(rule).into_iter().chain(transition.openness(rule));
    of_resource.chain(transition.stopped_work()).collect()
}

/// The principal, unless a rule from another client has one that nobody could type.
fn confirm_name(rule: &AclBinding) -> String {
    rule.principal.replace(shell::is_hidden, "?")
}

fn subject(rule: &AclBinding) -> String {
    format!("{}, for {}", resource_text(rule), name(&rule.principal))
}

/// A rule without its [`subject`].
fn grant_text(rule: &AclBinding) -> String {
    let AclBinding { host, operation, permission, .. } = rule;
    let from = if host == WILDCARD { String::new() } else { format!(" from {host}") };
    format!("{} {}{from}", word(permission), word(operation))
}

/// `vltava acl WHAT …` for the principal, the resource and the host of a rule.
fn command(commands: &Commands, what: &str, rule: &AclBinding, operations: &[Operation]) -> String {
    let operations: Vec<_> = operations.iter().map(word).collect();
    let pattern = pattern_text(rule);
    let subject = pattern.strip_prefix(SUBJECT_PREFIX).filter(|it| !it.is_empty());
    let mut words = vec![
        commands.plain(&format!("acl {what}")),
        shell::word(&rule.principal),
        operations.join(","),
        match (rule.resource, subject) {
            (ResourceType::Cluster, _) => "--cluster".to_owned(),
            (ResourceType::Topic, Some(subject)) => shell::option("subject", subject),
            (kind, _) => shell::option(&word(&kind), &pattern),
        },
    ];
    if rule.pattern == PatternType::Literal
        && rule.name != WILDCARD
        && rule.name.ends_with(WILDCARD)
    {
        words.push("--literal".to_owned());
    }
    if rule.host != WILDCARD {
        words.push(shell::option("host", &rule.host));
    }
    words.join(" ")
}
