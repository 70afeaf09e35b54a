//! The functions of PostgreSQL's catalog, which only queries have, and names with a schema.

use std::sync::Arc;

use super::one_row::is_computed_topic;
use super::prepared::Purpose;
use super::scope::Names;
use super::tree::{Member, Op, Slot};
use super::used_views::index_of;
use super::{Binder, Relation};
use crate::ast::{
    BinaryOperator, Call, CreatePipeline, Expr, ExprKind, Name, Query, RelationKind, TableName,
    Target, TypeName,
};
use crate::catalog::Catalog;
use crate::column::{ColumnType, Modifier};
use crate::error::{Span, SqlError, SqlState};
use crate::expr::{Program, Run, compile};
use crate::pg_catalog::functions::{self, Args, Body, Reads};
use crate::pg_catalog::names::{catalog_relation, name_in_pipeline, schema_names};
use crate::pg_catalog::{self, Snapshot, SpecialType, TABLE_OID, is_catalog_topic};
use crate::rules::Rules;
use crate::syntax::{as_oid, object_type};
use crate::value::{Value, with_arena};

/// The rules of a query. One that starts with a relation of the catalog has those of dialect 3, because
/// PostgreSQL's clients send it.
pub(super) fn rules_of_query(query: &Query, catalog: &dyn Catalog) -> Rules {
    let query = query.with.first().map_or(query, |(_, first)| first);
    let mut relation = query.selects[0].from.as_ref();
    while let Some(RelationKind::Joined(first, _)) = relation.map(|it| &it.kind) {
        relation = Some(first);
    }
    match relation.map(|it| &it.kind) {
        Some(RelationKind::Query(inner)) => rules_of_query(inner, catalog),
        Some(RelationKind::Named(name))
            if matches!(catalog_relation(name, catalog), Ok(Some(_))) =>
        {
            Rules::of_catalog()
        }
        _ => Rules::of_query(catalog),
    }
}

/// Rejects a sort key of a type such as `regclass`. PostgreSQL sorts it by its OID, and here it is a name.
pub(super) fn check_sorted_type(ty: Option<SpecialType>, span: Span) -> Result<(), SqlError> {
    let Some(SpecialType::Object(ty)) = ty else { return Ok(()) };
    let help = "cast it to text to sort by its name, or to oid to sort by its number";
    Err(SqlError::new(span, format!("a {ty} cannot be sorted in this place"), help)
        .with_state(SqlState::FeatureNotSupported))
}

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

    /// Prepares the scan of a topic, if that is a relation of the catalog.
    pub(super) fn note_catalog_relation(
        &mut self,
        topic: &str,
        relation: &Relation,
        span: Span,
    ) -> Result<(), SqlError> {
        let Some(own) = pg_catalog::Relation::of_topic(topic) else { return Ok(()) };
        for (name, slot) in &relation.items {
            let special = own.special_columns.iter().find(|it| Some(&it.0) == name.as_ref());
            self.columns[*slot].special_type = special.map(|it| it.1);
        }
        if !matches!(self.purpose, Purpose::Describe(_)) {
            self.snapshot(span)?;
        }
        Ok(())
    }

    fn snapshot(&mut self, span: Span) -> Result<Arc<Snapshot>, SqlError> {
        if let Some(snapshot) = &self.uses.catalog {
            return Ok(Arc::clone(snapshot));
        }
        let snapshot = Snapshot::new(self.catalog).map_err(|error| SqlError { span, ..error })?;
        Ok(Arc::clone(self.uses.catalog.insert(Arc::new(snapshot))))
    }

    /// The column that a relation of the catalog has besides those of its `*`, if this is its name.
    pub(super) fn hidden_catalog_column(
        &mut self,
        relation: &Relation,
        name: &Name,
    ) -> Option<Slot> {
        let record = relation.record.filter(|_| name.text.eq_ignore_ascii_case(TABLE_OID))?;
        if !is_catalog_topic(&self.columns[record].value_of.as_ref()?.topic) {
            return None;
        }
        let slot = self.member(record, &Member::Field(TABLE_OID.to_owned()));
        self.note_type(slot, ColumnType::BigInt);
        Some(slot)
    }

    /// The type of a column, if only the catalog has it. A union has that of its first branch.
    pub(super) fn special_type(&self, slot: Slot) -> Option<SpecialType> {
        let column = &self.columns[slot];
        column.special_type.or_else(|| self.special_type(*column.parts.first()?))
    }

    /// The column by which the values of another one are sorted. For a `regclass`, that has its OIDs.
    pub(super) fn sort_column(
        &mut self,
        (slot, span): (Slot, Span),
        ops: &mut Vec<Op>,
    ) -> Result<Slot, SqlError> {
        let Some(SpecialType::Object(ty)) = self.special_type(slot) else { return Ok(slot) };
        self.computed_from((slot, span), &|column| as_oid(column, ty), ops)
    }

    fn reads_only_catalog(&self) -> bool {
        self.reads.iter().any(|it| is_catalog_topic(&it.topic))
            && self.reads.iter().all(|it| is_computed_topic(&it.topic))
    }

    /// The name that an alias gives to a column. Over the catalog, it names no field of JSON, so it is folded
    /// as in PostgreSQL.
    pub(super) fn alias_of_column(&self, alias: &Name) -> String {
        let is_folded = self.rules.ignores_case && !alias.is_quoted() && self.reads_only_catalog();
        if is_folded { alias.text.to_ascii_lowercase() } else { alias.text.clone() }
    }

    /// The modifier of a result's column with this type.
    pub(super) fn modifier(&self, slot: Slot, ty: ColumnType) -> Modifier {
        match self.special_type(slot) {
            Some(SpecialType::Vector) if ty == ColumnType::SmallInt.array() => Modifier::Vector,
            Some(SpecialType::Names) if ty == ColumnType::Text.array() => Modifier::Names,
            _ => self.written_modifier(slot).fitting(ty, self.rules.has_typed_values),
        }
    }
}

impl Names<'_, '_> {
    /// Compiles an expression if it needs a function, a cast or a type of the catalog.
    pub(super) fn catalog_call(&mut self, expr: &Expr) -> Result<Option<Program>, SqlError> {
        if self.binder.now.is_none() {
            return Ok(None);
        }
        if let Some(other) = self.without_special_types(expr) {
            return compile(&other, self).map(Some);
        }
        let call = match &expr.kind {
            ExprKind::Call(call) => call,
            ExprKind::Cast { value, to, is_try: false } => return self.catalog_cast(value, to),
            ExprKind::Path(path) if !matches!(self.binder.purpose, Purpose::Plain) => {
                return self.session_keyword(path).map(|it| compile(&it, self)).transpose();
            }
            _ => return Ok(None),
        };
        if call.is_distinct || call.filter.is_some() || !call.order_by.is_empty() {
            return Ok(None);
        }
        if let ("current_setting", [Expr { kind: ExprKind::Text(name), span }]) =
            (call.name.text.as_str(), &call.args[..])
        {
            return self.setting(name, *span).map(Some);
        }
        let Some((_, reads, body)) = functions::find(call) else { return Ok(None) };
        self.apply((reads, body), &call.args, expr.span).map(Some)
    }

    fn catalog_cast(&mut self, value: &Expr, to: &TypeName) -> Result<Option<Program>, SqlError> {
        let span = to.name.span;
        if let Some(cast) = functions::object_cast(&to.name.text, false) {
            return self.apply(cast, std::slice::from_ref(value), span).map(Some);
        }
        let own = functions::cast_type(to);
        if let ExprKind::Cast { value, to: inner, .. } = &value.kind
            && let Some(cast) = functions::object_cast(&inner.name.text, true)
            && own.or_else(|| ColumnType::named(to)).is_some_and(ColumnType::is_integer)
        {
            return self.apply(cast, std::slice::from_ref(value), span).map(Some);
        }
        let Some(ty) = own else { return Ok(None) };
        let args = if to.name.text == "char" { vec![1] } else { Vec::new() };
        let to = TypeName { args, ..ty.written(span) };
        let kind = ExprKind::Cast { value: value.clone().into(), to, is_try: false };
        compile(&Expr { kind, span }, self).map(Some)
    }

    /// Calls a function of the catalog. With constant arguments, it runs now, so its error has a position.
    fn apply(
        &mut self,
        (reads, body): (Reads, Body),
        args: &[Expr],
        span: Span,
    ) -> Result<Program, SqlError> {
        let args = args.iter().map(|arg| compile(arg, self)).collect::<Result<Vec<_>, _>>()?;
        let snapshot = match (reads, &self.binder.purpose) {
            (Reads::Nothing, _) => Arc::default(),
            // Only an execution needs the value.
            (_, Purpose::Describe(_)) => return Ok(Program::combining(&args, |_| Ok(Value::Null))),
            (_, Purpose::Reuse(_)) => {
                return Err(SqlError::new(span, "its value can change", "bind each execution"));
            }
            _ => self.binder.snapshot(span)?,
        };
        if reads == Reads::Sizes {
            self.binder.charge(span, snapshot.tables.len())?;
            snapshot.measure(self.binder.catalog);
        }
        let run: Run = Arc::new(move |values, arena| match values.first() {
            Some(Value::Null) => Ok(Value::Null),
            _ => body(Args { values, snapshot: &snapshot, arena }),
        });
        let program = Program::applied(run, &args);
        if args.iter().any(|arg| arg.as_constant().is_none()) {
            return Ok(program);
        }
        let constant = with_arena(|arena| program.eval(&[], arena).map(Program::constant));
        let constant = constant.map_err(|failure| {
            SqlError::new(span, &failure, "correct the argument").with_state(failure.state())
        })?;
        self.binder.charge(span, constant.as_constant().map_or(0, Value::size))?;
        Ok(constant)
    }

    /// The type of an expression, if only the catalog has it.
    pub(super) fn special_type(&mut self, expr: &Expr) -> Option<SpecialType> {
        if let Some(ty) = object_type(expr) {
            return Some(SpecialType::Object(ty));
        }
        self.binder.reads.iter().find(|it| is_catalog_topic(&it.topic))?;
        match &expr.kind {
            ExprKind::Path(path) => {
                let (slot, _) = self.resolve(path).ok()?;
                self.binder.special_type(slot)
            }
            ExprKind::Cast { value, to, .. } if to.element().is_some() => {
                self.starts_at_zero(value).then_some(SpecialType::CastVector)
            }
            _ => None,
        }
    }

    /// The same for the result of an aggregate.
    pub(super) fn special_type_of_aggregate(&mut self, call: &Call) -> Option<SpecialType> {
        let ("array_agg", [element]) = (call.name.text.as_str(), &call.args[..]) else {
            return None;
        };
        (self.special_type(element)? == SpecialType::Name).then_some(SpecialType::Names)
    }

    /// Whether an expression is an array whose first subscript is 0.
    pub(super) fn starts_at_zero(&mut self, array: &Expr) -> bool {
        matches!(self.special_type(array), Some(SpecialType::Vector | SpecialType::CastVector))
    }

    /// Rejects a call that would sort the values of a type such as `regclass` by their names.
    pub(super) fn check_sorted_arguments(&mut self, call: &Call) -> Result<(), SqlError> {
        let sorts = matches!(call.name.text.as_str(), "min" | "max" | "greatest" | "least");
        let mut keys =
            call.order_by.iter().map(|key| &key.expr).chain(call.args.iter().filter(|_| sorts));
        keys.try_for_each(|key| check_sorted_type(self.special_type(key), key.span))
    }

    /// An equal expression that does not depend on such a type, if this one does.
    pub(super) fn without_special_types(&mut self, expr: &Expr) -> Option<Expr> {
        use BinaryOperator::{
            Add, Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual, Subtract,
        };
        let span = expr.span;
        let node = |kind| Box::new(Expr { kind, span });
        let one = || node(ExprKind::Number("1".to_owned()));
        // The result of a function is an ordinary array.
        let array = |vector: &Expr| Expr::call("coalesce", span, vec![vector.clone()]);
        let kind = match &expr.kind {
            ExprKind::Index(vector, index) if self.starts_at_zero(vector) => ExprKind::Index(
                array(vector).into(),
                node(ExprKind::Binary(index.clone(), Add, one())),
            ),
            ExprKind::Call(call)
                if matches!(
                    call.name.text.as_str(),
                    "array_lower" | "array_upper" | "array_position"
                ) && self.starts_at_zero(call.args.first()?) =>
            {
                let mut call = call.clone();
                call.args[0] = array(&call.args[0]);
                ExprKind::Binary(node(ExprKind::Call(call)), Subtract, one())
            }
            ExprKind::Cast { value, to, .. }
                if ColumnType::named(to) == Some(ColumnType::Text)
                    && to.args.is_empty()
                    && self.special_type(value)? == SpecialType::Vector =>
            {
                let space = Expr { kind: ExprKind::Text(" ".to_owned()), span };
                return Some(Expr::call("array_to_string", span, vec![array(value), space]));
            }
            ExprKind::Binary(function, operator @ (Equal | NotEqual), zero)
                if matches!(&zero.kind, ExprKind::Number(digits) if digits == "0")
                    && self.special_type(function)? == SpecialType::Function =>
            {
                ExprKind::Binary(function.clone(), *operator, node(ExprKind::Text("-".to_owned())))
            }
            // The parser has converted the casts that are compared directly, but not the columns.
            ExprKind::Binary(
                left,
                operator @ (Equal | NotEqual | Less | LessOrEqual | Greater | GreaterOrEqual),
                right,
            ) => {
                let special = self.special_type(left).or_else(|| self.special_type(right));
                let SpecialType::Object(ty) = special? else { return None };
                let [left, right] = [left, right].map(|it| Box::new(as_oid(Expr::clone(it), ty)));
                ExprKind::Binary(left, *operator, right)
            }
            _ => return None,
        };
        Some(Expr { kind, span })
    }

    fn setting(&self, text: &str, span: Span) -> Result<Program, SqlError> {
        if matches!(self.binder.purpose, Purpose::Describe(_)) {
            // Only an execution has settings.
            return Ok(Program::constant(Value::Null));
        }
        let value =
            self.binder.catalog.settings().get(&text.to_lowercase()).cloned().ok_or_else(|| {
                let help = "check its name; only connections to the PostgreSQL port have settings";
                SqlError::new(span, format!("there is no setting {text}"), help)
                    .with_state(SqlState::UndefinedObject)
            })?;
        Ok(Program::constant(Value::Text(&value)))
    }

    /// The call that a keyword such as `current_user` stands for, to a client of PostgreSQL and in a view.
    /// Elsewhere, it is the name of a field.
    pub(super) fn session_keyword(&self, path: &[Name]) -> Option<Expr> {
        let [name @ Name { text, span }] = path else { return None };
        let is_field = matches!(self.binder.purpose, Purpose::Plain) && index_of(*span).is_none();
        if is_field || name.is_quoted() || self.declaration.is_some() {
            return None;
        }
        let user = || {
            let name =
                Expr { kind: ExprKind::Text("session_authorization".to_owned()), span: *span };
            Expr::call("current_setting", *span, vec![name])
        };
        match text.to_ascii_lowercase().as_str() {
            "current_user" | "current_role" | "session_user" => Some(user()),
            // Many topics have a field with this name.
            "user" if self.binder.reads_only_catalog() => Some(user()),
            "current_catalog" => Some(Expr::call("current_database", *span, Vec::new())),
            "current_schema" => Some(Expr::call("current_schema", *span, Vec::new())),
            _ => None,
        }
    }

    /// Rejects such a keyword where it has no value. As a field, it would be NULL.
    pub(super) fn check_session_keyword(&self, path: &[Name]) -> Result<(), SqlError> {
        let (Some(_), [Name { text, span }]) = (self.session_keyword(path), path) else {
            return Ok(());
        };
        let help =
            format!("use it in a query of the PostgreSQL port, or write \"{text}\" for a field");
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
