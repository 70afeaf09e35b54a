//! A plain view: a stored query that the binder expands wherever a statement names it.

use vltava_protocol::ids::TopicId;
use vltava_streams::Timestamp;

use crate::ast::CreateView;
use crate::catalog::{Catalog, View};
use crate::compile::QUERY_ERRORS;
use crate::error::{SqlError, SqlState};
use crate::plan::bind_query;
use crate::plan::options::Options;
use crate::plan::prepared::{Inferred, Purpose};
use crate::rules::{Rules, needs_dialect};
use crate::syntax::select_all_of;

impl View {
    /// Checks a statement. `catalog` should have no [shapes](Catalog::shape), so that the types of the
    /// columns do not depend on records.
    pub fn new(
        create: &CreateView,
        now: Timestamp,
        catalog: &dyn Catalog,
    ) -> Result<Self, SqlError> {
        let span = create.name.span;
        if !Rules::of_query(catalog).has_views {
            return Err(needs_dialect("a view", span));
        }
        // It is bound as each of its readers will bind it.
        let query = select_all_of(span, create.query.clone());
        let options = Options::of_query(QUERY_ERRORS, false);
        let purpose = Purpose::Describe(Inferred::new(&[]));
        let (bound, signature) = bind_query(&query, options, (now, true), catalog, purpose)?;
        if !signature.parameters.is_empty() {
            let help = "write the value, or compare the column when you read the view";
            return Err(SqlError::new(span, "a view cannot have parameters", help)
                .with_state(SqlState::UndefinedParameter));
        }
        let columns = signature.columns.into_iter().map(|it| (it.name, it.ty.name().to_string()));
        Ok(Self {
            id: TopicId::ZERO,
            text: create.text.clone(),
            aliases: create.query.columns.iter().map(|name| name.text.clone()).collect(),
            columns: columns.collect(),
            inputs: bound.tree.uses.views.inputs,
        })
    }
}

/// The statement that defines a view with this name, these [aliases](View::aliases) and this query.
pub fn view_statement(name: &str, aliases: &[String], text: &str) -> String {
    let quoted = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
    let aliases: Vec<_> = aliases.iter().map(|alias| quoted(alias)).collect();
    let aliases =
        if aliases.is_empty() { String::new() } else { format!(" ({})", aliases.join(", ")) };
    format!("CREATE VIEW {}{aliases} AS {text}", quoted(name))
}
