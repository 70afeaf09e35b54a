//! The functions of PostgreSQL's catalog, which only queries have, and names with a schema.

use super::Binder;
use super::prepared::Purpose;
use super::scope::Names;
use crate::ast::{CreatePipeline, Expr, ExprKind, Name, TableName, Target};
use crate::error::{SqlError, SqlState};
use crate::expr::{Program, compile};
use crate::pg_catalog::functions;
use crate::pg_catalog::names::{name_in_pipeline, schema_names};
use crate::value::Value;

impl Binder<'_> {
    /// Rejects a schema in the target of a new pipeline, and in the topics of its options.
    pub(super) fn check_written_names(&self, create: &CreatePipeline) -> Result<(), SqlError> {
        if let Target::Topic(target) = &create.target {
            name_in_pipeline(target, self.catalog)?;
        }
        create.options.iter().try_for_each(|(_, value)| self.check_written_name(value))
    }

    /// The same for one value, if it is a name.
    pub(super) fn check_written_name(&self, value: &Expr) -> Result<(), SqlError> {
        let ExprKind::Path(path) = &value.kind else { return Ok(()) };
        name_in_pipeline(&TableName::of_path(path, value.span), self.catalog).map(drop)
    }
}

impl Names<'_, '_> {
    /// Compiles an expression if it calls a function of the catalog.
    pub(super) fn catalog_call(&mut self, expr: &Expr) -> Result<Option<Program>, SqlError> {
        let (ExprKind::Call(call), Some(_)) = (&expr.kind, self.binder.now) else {
            return Ok(None);
        };
        if call.is_distinct || call.filter.is_some() || !call.order_by.is_empty() {
            return Ok(None);
        }
        if let ("current_setting", [name]) = (call.name.text.as_str(), &call.args[..]) {
            return self.setting(name).map(Some);
        }
        let Some((_, body)) = functions::find(call) else { return Ok(None) };
        let args: Result<Vec<_>, _> = call.args.iter().map(|arg| compile(arg, self)).collect();
        Ok(Some(Program::combining(&args?, body)))
    }

    fn setting(&self, name: &Expr) -> Result<Program, SqlError> {
        let ExprKind::Text(text) = &name.kind else {
            let message = "the name of a setting must be a literal";
            return Err(SqlError::new(name.span, message, "write it in single quotes")
                .with_state(SqlState::FeatureNotSupported));
        };
        if matches!(self.binder.purpose, Purpose::Describe(_)) {
            // Only an execution has settings.
            return Ok(Program::constant(Value::Null));
        }
        let value = self.binder.catalog.setting(&text.to_lowercase()).ok_or_else(|| {
            let help = "check its name; only connections to the PostgreSQL port have settings";
            SqlError::new(name.span, format!("there is no setting {text}"), help)
                .with_state(SqlState::UndefinedObject)
        })?;
        Ok(Program::constant(Value::Text(&value)))
    }

    /// Rejects a keyword that a client of PostgreSQL means as a function. As a field, it would be NULL.
    pub(super) fn check_session_keyword(&self, path: &[Name]) -> Result<(), SqlError> {
        let [Name { text, span }] = path else { return Ok(()) };
        let is_quoted = span.length as usize != text.len();
        if is_quoted || !matches!(self.binder.purpose, Purpose::Describe(_)) {
            return Ok(());
        }
        let function = match text.to_ascii_lowercase().as_str() {
            "current_user" | "current_role" | "session_user" => {
                "current_setting('session_authorization')"
            }
            "current_catalog" => "current_database()",
            "current_schema" => "current_schema()",
            _ => return Ok(()),
        };
        let help = format!(
            "write {function} in a query, a parameter in INSERT and DELETE, or \"{text}\" for a field"
        );
        Err(SqlError::new(*span, format!("{text} is not supported here"), help)
            .with_state(SqlState::FeatureNotSupported))
    }

    /// The number of names before the input of a path: 1 in `public.orders.id`.
    pub(super) fn schema_names(&self, path: &[Name]) -> usize {
        let is_input = |name: &Name| {
            let outer = self.binder.enclosing.iter().flat_map(|it| it.relations.iter());
            let aliases = outer.chain(self.relations).filter_map(|it| it.alias.as_deref());
            let name = self.binder.spelled(name, aliases.clone());
            { aliases }.any(|it| it == name.text)
        };
        let count = match path {
            [_, _, _, ..] if self.binder.rules.has_schemas => schema_names(&path[..path.len() - 1]),
            _ => 0,
        };
        let count = match path {
            [schema, table, _, ..] if count == 0 => usize::from(
                self.binder.qualified.contains(&format!("{}.{}", schema.text, table.text)),
            ),
            _ => count,
        };
        if count > 0 && is_input(&path[count]) && !is_input(&path[0]) { count } else { 0 }
    }
}
