//! The changes of the schema registry. Each is audited.

use vltava_coordinator::registry::{Change, Purpose, Response};
use vltava_metadata::audit::Outcome;
use vltava_metadata::security::{Operation, Resource};

use super::{
    Compatibility, Config, Mode, NewSchema, RegistryError, Request, Result, Schemas,
    SubjectVersion, Version, unexpected,
};
use crate::{Access, Action};

impl Schemas {
    /// Registers a schema, or returns the version that has it already. Errors: `InvalidSchema`, `TooLarge`,
    /// `Incompatible`, `NotPermitted`.
    pub async fn register(&self, subject: &str, schema: NewSchema) -> Result<SubjectVersion> {
        let mut result = self.submit(subject, schema).await;
        if let Err(RegistryError::Incompatible { problems, .. }) = &mut result {
            problems.retain(|it| !Compatibility::is_detail(it));
        }
        result
    }

    pub(super) async fn submit(&self, subject: &str, schema: NewSchema) -> Result<SubjectVersion> {
        // Serializers register their schemas whenever they start.
        let action = action("schema.register", Some(subject)).routine();
        let request = |it: &Self| it.with_schema(subject, schema, Purpose::Register);
        match self.change(action, request).await? {
            Response::Version(version) => Ok(version),
            _ => Err(unexpected()),
        }
    }

    /// Deletes one version, or with `None` all. Returns their numbers.
    pub async fn delete(
        &self,
        subject: &str,
        version: Option<Version>,
        is_permanent: bool,
    ) -> Result<Vec<i32>> {
        let action = action("schema.delete", Some(subject)).and("permanent", is_permanent);
        let request = |it: &Self| {
            let subject = it.subject(Operation::Delete, subject)?;
            Ok(Request::Change(Change::Delete { subject, version, is_permanent }))
        };
        let Response::Deleted(deleted) = self.change(action, request).await? else {
            return Err(unexpected());
        };
        self.access.node.registry.cache.clear();
        Ok(deleted)
    }

    /// Sets the values that `config` has, and keeps the others.
    pub async fn set_config(&self, scope: Option<&str>, config: Config) -> Result<()> {
        self.update_config(scope, config, Vec::new()).await.map(drop)
    }

    /// Like [`set_config`](Self::set_config), but also removes the fields with the JSON names in `unset`, and
    /// returns the scope's own configuration. Before cluster version 6, it removes none, and returns
    /// `config`.
    pub async fn update_config(
        &self,
        scope: Option<&str>,
        config: Config,
        unset: Vec<String>,
    ) -> Result<Config> {
        // The other values are free text, and the rules among them may hold credentials.
        let action = action("schema.configure", scope).with(serde_json::json!({
            "compatibility": config.compatibility_level,
            "normalize": config.normalize,
            "others": config.other.keys().collect::<Vec<_>>(),
        }));
        if !self.access.node.registry.has_version_6() {
            let change = |scope| Change::SetConfig { scope, config: config.clone() };
            self.configure(action, scope, change).await?;
            return Ok(config);
        }
        let action = if unset.is_empty() { action } else { action.and("unset", unset.clone()) };
        let change = |scope| Change::UpdateConfig { scope, config, unset };
        match self.configure(action, scope, change).await? {
            Response::Config(config) => Ok(config),
            _ => Err(unexpected()),
        }
    }

    /// Returns the deleted configuration. Errors: `SubjectNotFound` if a subject has none.
    pub async fn delete_config(&self, scope: Option<&str>) -> Result<Config> {
        match self
            .configure(action("schema.reset-config", scope), scope, Change::DeleteConfig)
            .await?
        {
            Response::Config(config) => Ok(config),
            _ => Err(unexpected()),
        }
    }

    /// Lets a scope inherit its compatibility level. Its other settings stay.
    pub async fn unset_level(&self, scope: Option<&str>) -> Result<()> {
        let action = action("schema.reset-config", scope)
            .with(serde_json::json!({ "only": "compatibility" }));
        self.configure(action, scope, Change::UnsetLevel).await.map(drop)
    }

    /// Without `is_forced`, only a scope without subjects can change to `IMPORT`.
    pub async fn set_mode(&self, scope: Option<&str>, mode: Mode, is_forced: bool) -> Result<()> {
        let action = action("schema.set-mode", scope).with(serde_json::json!({ "mode": mode }));
        let change = |scope| Change::SetMode { scope, mode, is_forced };
        self.configure(action, scope, change).await.map(drop)
    }

    /// Returns the deleted mode. Errors: `SubjectNotFound` if a subject has none.
    pub async fn delete_mode(&self, scope: Option<&str>) -> Result<Mode> {
        match self.configure(action("schema.reset-mode", scope), scope, Change::DeleteMode).await? {
            Response::Mode(mode) => Ok(mode),
            _ => Err(unexpected()),
        }
    }

    /// Errors: `ContextNotEmpty`.
    pub async fn delete_context(&self, context: &str) -> Result<()> {
        let request = |it: &Self| {
            it.require(Operation::AlterConfigs, Resource::Cluster)?;
            let name = format!(".{}", context.trim_matches(':').trim_start_matches('.'));
            Ok(Request::Change(Change::DeleteContext(name)))
        };
        let action = Action::new("schema.delete-context", "context", context);
        self.change(action, request).await.map(drop)
    }

    async fn configure(
        &self,
        action: Action,
        scope: Option<&str>,
        change: impl FnOnce(Option<String>) -> Change,
    ) -> Result<Response> {
        let request =
            |it: &Self| Ok(Request::Change(change(it.scope(Operation::AlterConfigs, scope)?)));
        self.change(action, request).await
    }

    /// Sends the request that `checked` makes once it has checked the permissions.
    async fn change(
        &self,
        action: Action,
        checked: impl FnOnce(&Self) -> Result<Request>,
    ) -> Result<Response> {
        let mut change = self.access.begin(|| action);
        let result = match checked(&Access::schemas(&change)) {
            Ok(request) => self.send(request).await,
            Err(error) => Err(error),
        };
        match &result {
            Ok(Response::Version(registered)) => {
                change.add("version", || registered.version);
                change.add("id", || registered.id);
            }
            Ok(Response::Deleted(versions)) => change.add("versions", || versions.clone()),
            _ => {}
        }
        let outcome = match &result {
            Ok(_) => Outcome::Ok,
            Err(RegistryError::Forbidden(_)) => Outcome::Denied,
            Err(error) if error.is_retriable() => Outcome::Unknown,
            Err(_) => Outcome::Failed,
        };
        let code = result.as_ref().err().map(|error| error.code().to_string());
        change.finish_as(outcome, code.as_deref());
        result
    }
}

fn action(name: &'static str, scope: Option<&str>) -> Action {
    scope.map_or_else(|| Action::of_cluster(name), |scope| Action::new(name, "subject", scope))
}
