//! Users: the list, and the changes that create one, set its password and delete it.
//!
//! A password is only hashed. No type here that holds one implements `Debug`.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::Query;
use serde::{Deserialize, Serialize};
use vltava_access::Access;
use vltava_findings::text::{self, name, plural};
use vltava_metadata::MetadataImage;
use vltava_metadata::decide::security::{CredentialChanges, alter_users};
use vltava_metadata::quotas::Name;
use vltava_metadata::security::acl::{USER, WILDCARD};
use vltava_metadata::security::credentials::{PASSWORD_BYTES_MAX, User, check_name};
use vltava_metadata::security::{Operation, Principal, Resource};
use vltava_metadata::statements::{Phase, REBUILD_INFIX};
use vltava_security::login::credentials_of;

use super::consequences::Transition;
use super::permissions::{self, Enforcement, blocking, strict_policy};
use crate::console::change::{Change, Effect, Preview};
use crate::console::context::RequestContext;
use crate::console::error::ApiError;
use crate::console::list::{ListParams, Page};

/// `GET /console/api/users`.
#[derive(Serialize)]
pub(super) struct UserList {
    #[serde(flatten)]
    page: Page<UserRow>,
    enforcement: Enforcement,
    may_change: bool,
}

/// A user who has a password, or whom an ACL or a pipeline names.
#[derive(Default, Serialize)]
struct UserRow {
    name: String,
    /// Empty without a password.
    mechanisms: Vec<&'static str>,
    is_visitor: bool,
    /// Both are unknown without the permission to describe the settings of the cluster.
    is_super_user: Option<bool>,
    quotas: Option<usize>,
    /// The ACLs that name this user.
    acls: usize,
    /// The SQL pipelines that run with its permissions.
    pipelines: usize,
}

pub(super) async fn list(
    cx: RequestContext,
    Query(params): Query<ListParams>,
) -> Result<Json<UserList>, ApiError> {
    let image = permissions::users_and_acls(cx.access())?;
    let page = blocking(&cx, move |access| {
        let mut rows = rows(access, &image);
        let matches = params.filter();
        rows.retain(|row| matches(&row.name));
        params.page(rows, Vec::new(), &|a, b| compare(&params.sort, a, b))
    });
    let enforcement = Enforcement::of(cx.access());
    let may_change = permissions::may_change_security(&cx);
    Ok(Json(UserList { page: page.await?, enforcement, may_change }))
}

fn rows(access: &Access, image: &MetadataImage) -> Vec<UserRow> {
    let mut rows: BTreeMap<&str, UserRow> = BTreeMap::new();
    for (name, user) in image.users.iter() {
        rows.entry(name).or_default().mechanisms = mechanisms(user);
    }
    if access.has_authorizer() {
        for user in image.acls.iter().filter_map(|rule| rule.principal.strip_prefix(USER)) {
            rows.entry(user).or_default().acls += 1;
        }
        rows.remove(WILDCARD);
    }
    for (_, owner) in pipelines(image) {
        rows.entry(owner).or_default().pipelines += 1;
    }
    if access.metadata().may(Operation::DescribeConfigs, Resource::Cluster) {
        let super_users = strict_policy(access).super_users;
        for (name, row) in &mut rows {
            row.is_super_user = Some(super_users.contains(*name));
            row.quotas = Some(0);
        }
        for (entity, values) in image.quotas.entries() {
            let user = entity.user.as_ref().and_then(Name::exact);
            if let Some(row) = user.and_then(|user| rows.get_mut(user)) {
                row.quotas = row.quotas.map(|count| count + values.len());
            }
        }
    }
    let named = |(name, row): (&str, UserRow)| UserRow {
        name: name.to_owned(),
        is_visitor: is_visitor(access, name),
        ..row
    };
    rows.into_iter().map(named).collect()
}

fn compare(column: &str, a: &UserRow, b: &UserRow) -> Ordering {
    let by_column = match column {
        "mechanisms" => a.mechanisms.cmp(&b.mechanisms),
        "acls" => a.acls.cmp(&b.acls),
        "quotas" => a.quotas.cmp(&b.quotas),
        "pipelines" => a.pipelines.cmp(&b.pipelines),
        _ => Ordering::Equal,
    };
    by_column.then_with(|| a.name.cmp(&b.name))
}

fn mechanisms(user: &User) -> Vec<&'static str> {
    user.credentials.keys().map(|mechanism| mechanism.name()).collect()
}

/// The SQL pipelines that users own, each with the name of its owner.
fn pipelines(image: &MetadataImage) -> impl Iterator<Item = (&str, &str)> {
    image.statements.iter().filter_map(|(name, statement)| {
        let owner = statement.owner_name().strip_prefix(USER)?;
        let is_listed = statement.phase != Phase::Dropping && !name.contains(REBUILD_INFIX);
        is_listed.then_some((name.as_str(), owner))
    })
}

fn is_visitor(access: &Access, user: &str) -> bool {
    matches!(&access.caller().principal, Principal::User(name) if **name == *user)
}

fn count_acls(image: &MetadataImage, user: &str) -> usize {
    image.acls.iter().filter(|rule| rule.principal.strip_prefix(USER) == Some(user)).count()
}

/// `POST /console/api/changes/create-user`.
#[derive(Deserialize)]
pub(super) struct CreateUser {
    name: String,
    password: String,
}

impl Change for CreateUser {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        let image = permissions::users_and_acls_to_change(cx.access())?;
        check_name(&self.name)
            .map_err(|error| ApiError::field("name", text::sentence(&error.to_string())))?;
        if image.users.contains_key(&self.name) {
            let error = format!("The user {} exists already.", name(&self.name));
            return Err(ApiError::field("name", error));
        }
        check_password(&self.password)?;
        let user = self.name.clone();
        Ok(Preview {
            effects: vec![Effect::added(subject(&self.name), "logs in with a password")],
            warnings: blocking(cx, move |access| inheritance(access, &image, &user)).await?,
            command: cx.commands().about("user add", &self.name),
            confirm_name: None,
        })
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        set_password(cx, &self.name, &self.password, true).await
    }
}

/// What a new user gets because of its name.
fn inheritance(access: &Access, image: &MetadataImage, user: &str) -> Vec<String> {
    if !access.has_authorizer() {
        return vec!["This node has no authorizer, so every user may do everything.".to_owned()];
    }
    let mut warnings = Vec::new();
    if strict_policy(access).super_users.contains(user) {
        warnings.push("This name is in `super.users`: the user may do everything.".to_owned());
    }
    let acls = count_acls(image, user);
    if acls > 0 {
        warnings.push(format!("The user inherits {} for this name.", plural(acls, "ACL")));
    }
    let owned = pipelines(image).filter(|(_, owner)| *owner == user);
    let owned: Vec<_> = owned.map(|(pipeline, _)| pipeline).collect();
    if !owned.is_empty() {
        warnings.push(format!("The user owns the pipelines of this name: {}.", text::list(&owned)));
    }
    warnings
}

/// `POST /console/api/changes/set-password`.
#[derive(Deserialize)]
pub(super) struct SetPassword {
    name: String,
    password: String,
}

impl Change for SetPassword {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        let image = permissions::users_and_acls_to_change(cx.access())?;
        existing(&image, &self.name)?;
        check_password(&self.password)?;
        let closed = "The user's connections will be closed. Its clients cannot log in again \
                      until they have the new password.";
        let mut warnings = vec![closed.to_owned()];
        if is_visitor(cx.access(), &self.name) {
            warnings.push("This is your own user: you will have to log in again.".to_owned());
        }
        Ok(Preview {
            effects: vec![Effect::changed(subject(&self.name), "old password", "new password")],
            warnings,
            command: cx.commands().about("user add", &self.name),
            confirm_name: Some(self.name.clone()),
        })
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        set_password(cx, &self.name, &self.password, false).await
    }
}

/// `POST /console/api/changes/delete-user`.
#[derive(Deserialize)]
pub(super) struct DeleteUser {
    name: String,
}

impl Change for DeleteUser {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        let image = permissions::users_and_acls_to_change(cx.access())?;
        let changes = [(self.name.clone(), deletion(existing(&image, &self.name)?))];
        let super_users = strict_policy(cx.access()).super_users;
        for decision in alter_users(&image, &changes, &super_users) {
            decision?;
        }
        let user = self.name.clone();
        Ok(Preview {
            effects: vec![Effect::removed(subject(&self.name), "logs in with a password")],
            warnings: blocking(cx, move |access| deletion_warnings(access, image, &user)).await?,
            command: cx.commands().about("user delete", &self.name),
            confirm_name: Some(self.name.clone()),
        })
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        let image = permissions::users_and_acls(cx.access())?;
        let changes = vec![(self.name.clone(), deletion(existing(&image, &self.name)?))];
        let results = access_to_change(cx, &self.name).alter_users(changes).await;
        Ok(results.into_iter().collect::<Result<(), _>>()?)
    }
}

fn deletion(user: &User) -> CredentialChanges {
    user.credentials.keys().map(|mechanism| (*mechanism, None)).collect()
}

fn deletion_warnings(access: &Access, image: Arc<MetadataImage>, user: &str) -> Vec<String> {
    let mut warnings = Vec::new();
    if is_visitor(access, user) {
        warnings.push("You will lock yourself out: this is your own user.".to_owned());
    }
    warnings.push("The user's connections will be closed.".to_owned());
    let acls = count_acls(&image, user);
    let transition =
        Transition::new(access, image, |after| _ = Arc::make_mut(&mut after.users).remove(user));
    warnings.extend(transition.stopped_work());
    if acls > 0 {
        warnings.push(format!(
            "This name keeps {}, which a new user, a token or a certificate with it would inherit.",
            plural(acls, "ACL")
        ));
    }
    warnings
}

fn subject(user: &str) -> String {
    format!("User {}", name(user))
}

fn existing<'a>(image: &'a MetadataImage, user: &str) -> Result<&'a User, ApiError> {
    image.users.get(user).map(Arc::as_ref).ok_or_else(|| ApiError::missing("user", user))
}

fn check_password(password: &str) -> Result<(), ApiError> {
    let error = if password.is_empty() {
        "Enter a password.".to_owned()
    } else if password.len() > PASSWORD_BYTES_MAX {
        format!("A password must not exceed {PASSWORD_BYTES_MAX} bytes.")
    } else if password.contains(char::is_control) {
        "A password must not contain control characters.".to_owned()
    } else {
        return Ok(());
    };
    Err(ApiError::field("password", error))
}

async fn set_password(
    cx: &RequestContext,
    user: &str,
    password: &str,
    is_new: bool,
) -> Result<(), ApiError> {
    let password = password.to_owned();
    let credentials = blocking(cx, move |_| credentials_of(&password)).await?;
    Ok(access_to_change(cx, user).set_password((user.to_owned(), credentials), is_new).await?)
}

/// A change of the visitor's own user ends its login, but must still get a response.
fn access_to_change(cx: &RequestContext, user: &str) -> Access {
    if is_visitor(cx.access(), user) {
        cx.requester().outlast_login();
    }
    cx.access().clone()
}
