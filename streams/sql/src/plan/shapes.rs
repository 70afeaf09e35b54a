//! The [inferred](super::inference) types of a statement's columns, and the casts between columns.

use std::borrow::Cow;
use std::collections::HashMap;

use super::inference::{Basis, Context, Inference, cast, no_nesting, no_operator, no_order};
use super::pg_catalog::check_sorted_type;
use super::prepared::Purpose;
use super::scope::Names;
use super::tree::{Member, Op, Slot};
use super::{Binder, Relation};
use crate::ast::{BinaryOperator, Expr, ExprKind, Name};
use crate::column::{ColumnType, Shape};
use crate::error::{Span, SqlError, SqlState};
use crate::expr::{Aggregate, CastType, Operation, Program, Typing, canonical, children, compile};

/// What is known of the columns so far.
#[derive(Default)]
pub(super) struct Shapes {
    slots: HashMap<(Slot, Basis), Shape>,
    /// The columns that are texts in quotes. In a union, such a column takes the type of the other branches.
    literals: HashMap<Slot, Expr>,
}

impl Binder<'_> {
    /// The bases on which this statement needs types.
    fn bases(&self) -> impl Iterator<Item = Basis> + use<> {
        let certain = self.rules.has_typed_values.then_some(Basis::Certain);
        let sampled = matches!(self.purpose, Purpose::Describe(_)).then_some(Basis::Sampled);
        certain.into_iter().chain(sampled)
    }

    /// Notes that a column has the values of other ones.
    pub(super) fn copy_shape(&mut self, slot: Slot, others: &[Slot]) {
        for basis in self.bases() {
            let all = others.iter().map(|other| self.shape(*other, basis));
            let shape = all.fold(Shape::Null, Shape::unite);
            self.shapes.slots.insert((slot, basis), shape);
        }
    }

    /// Notes that a field of a record always has a type.
    pub(super) fn note_type(&mut self, slot: Slot, ty: ColumnType) {
        for basis in self.bases() {
            self.shapes.slots.insert((slot, basis), Shape::Scalar(ty));
        }
    }

    /// Notes that a column has objects, whose fields are other columns.
    pub(super) fn note_fields(&mut self, slot: Slot, fields: &[(&str, Slot)]) {
        for basis in self.bases() {
            let fields =
                fields.iter().map(|(name, it)| ((*name).to_owned(), self.shape(*it, basis)));
            let shape = Shape::Object { fields: fields.collect(), is_complete: true };
            self.shapes.slots.insert((slot, basis), shape);
        }
    }

    /// The type that all values of a column certainly have. A column that is always NULL is a text.
    ///
    /// It is `None` in a dialect without typed values, for a JSON field, and for a value that is computed
    /// from one in a way that leaves its type open. It is also `None` for `jsonb`, because such an expression
    /// can give a bare string, which a declared column of that type cannot hold.
    pub(super) fn certain_type(&mut self, slot: Slot) -> Option<ColumnType> {
        match self.shape(slot, Basis::Certain) {
            Shape::Null => Some(ColumnType::Text),
            shape => shape.scalar().filter(|ty| *ty != ColumnType::Jsonb),
        }
    }

    /// The shape of a column. A topic is sampled only when this needs one of its fields.
    pub(super) fn shape(&mut self, slot: Slot, basis: Basis) -> Shape {
        if self.bases().all(|it| it != basis) {
            return Shape::Unknown;
        }
        if let Some(shape) = self.shapes.slots.get(&(slot, basis)) {
            return shape.clone();
        }
        let column = &self.columns[slot];
        let member = column.member_of.and_then(|object| {
            let (member, _) = self.columns[object].members.iter().find(|it| it.1 == slot)?;
            Some((object, member.clone()))
        });
        let shape = if !column.parts.is_empty() {
            let parts = column.parts.clone();
            parts.into_iter().map(|part| self.shape(part, basis)).fold(Shape::Null, Shape::unite)
        } else if let Some((object, Member::Field(name))) = member {
            let shape = self.shape(object, basis).field(&name);
            // Only the reader of a record converts the times of its schema.
            let is_record = self.columns[object].schema.is_some();
            let has_envelope = self.columns[object].decoding.is_some();
            if is_record || has_envelope { shape } else { basis.within_json(shape) }
        } else if column.value_of.is_some() && self.declared(slot).is_none() {
            let sampled = (basis == Basis::Sampled).then(|| self.sampled_shape(slot));
            sampled.flatten().unwrap_or(Shape::Unknown)
        } else {
            column.ty.as_deref().map_or(Shape::Unknown, Shape::of_schema)
        };
        self.shapes.slots.insert((slot, basis), shape.clone());
        shape
    }

    /// A sample describes neither sealed records, nor the whole events of a table with an envelope.
    fn sampled_shape(&self, record: Slot) -> Option<Shape> {
        let column = &self.columns[record];
        let topic = &column.value_of.as_ref()?.topic;
        let has_events =
            self.uses.tables.values().any(|it| it.topic == *topic && it.has_envelope());
        if column.copy_of.is_some() || has_events && column.decoding.is_none() {
            return None;
        }
        self.catalog.shape(topic)
    }

    /// The type to which these columns must be [converted](Self::in_type) to become one. It is `None` if that
    /// of any is open. The error has two types that do not fit together.
    pub(super) fn common_column_type(
        &mut self,
        slots: &[Slot],
    ) -> Result<Option<ColumnType>, [ColumnType; 2]> {
        let mut types = Vec::new();
        for slot in slots {
            match self.shape(*slot, Basis::Certain) {
                _ if self.shapes.literals.contains_key(slot) => {}
                Shape::Null => {}
                Shape::Scalar(ty) => types.push(ty),
                _ => return Ok(None),
            }
        }
        let Some((first, others)) = types.split_first() else { return Ok(None) };
        if types.contains(&ColumnType::Jsonb) {
            // Beside another type, its values keep their own.
            return Ok(others.iter().all(|ty| ty == first).then_some(*first));
        }
        others
            .iter()
            .try_fold(*first, |one, other| one.common(*other).ok_or([one, *other]))
            .map(Some)
    }

    /// The column with the values of another one in a type. The step that computes it is added to `ops`.
    pub(super) fn in_type(
        &mut self,
        (slot, span): (Slot, Span),
        to: Option<ColumnType>,
        ops: &mut Vec<Op>,
    ) -> Result<Slot, SqlError> {
        let own = self.shape(slot, Basis::Certain).scalar();
        let Some(to) = to.filter(|to| own != Some(*to)) else { return Ok(slot) };
        if let Some(literal) = self.shapes.literals.get(&slot).cloned() {
            compile(&cast(literal, to), &mut Names::new(self, &[], slot))?;
        }
        self.cast_column((slot, span), to, ops)
    }

    /// Like [`Self::in_type`], also if the column is known to have the type.
    pub(super) fn cast_column(
        &mut self,
        (slot, span): (Slot, Span),
        to: ColumnType,
        ops: &mut Vec<Op>,
    ) -> Result<Slot, SqlError> {
        self.computed_from((slot, span), &|column| cast(column, to), ops)
    }

    /// The column with the values of an expression, which `build` makes from the name of another column.
    pub(super) fn computed_from(
        &mut self,
        (slot, span): (Slot, Span),
        build: &dyn Fn(Expr) -> Expr,
        ops: &mut Vec<Op>,
    ) -> Result<Slot, SqlError> {
        let name = Name { text: self.texts(&[slot]), span };
        let items = vec![(Some(name.text.clone()), slot)];
        let relation =
            Relation { alias: None, items, record: None, key: slot, time: slot, is_element: false };
        let column = Expr { kind: ExprKind::Path(vec![name]), span: Span { line: 0, ..span } };
        Names::new(self, &[relation], slot).slot(&build(column), ops)
    }

    /// The type to which a value must be converted to be the time of a record.
    pub(super) fn instant_for(shape: &Shape, span: Span) -> Result<Option<ColumnType>, SqlError> {
        match shape.scalar() {
            Some(ColumnType::Date | ColumnType::Timestamp) => Ok(Some(ColumnType::TimestampTz)),
            Some(ty @ (ColumnType::Boolean | ColumnType::Interval | ColumnType::Uuid)) => {
                let message = format!("a time is needed here, and this has the type {}", ty.name());
                Err(SqlError::new(span, message, "use a timestamp, or a number of milliseconds")
                    .with_state(SqlState::DatatypeMismatch))
            }
            _ => Ok(None),
        }
    }

    /// The column that gives records their time. A date or a timestamp is in UTC.
    pub(super) fn as_instant(
        &mut self,
        (slot, span): (Slot, Span),
        ops: &mut Vec<Op>,
    ) -> Result<Slot, SqlError> {
        let to = Self::instant_for(&self.shape(slot, Basis::Certain), span)?;
        self.in_type((slot, span), to, ops)
    }

    /// Rejects a sort key that PostgreSQL would sort in another way.
    pub(super) fn check_order(&mut self, slot: Slot, span: Span) -> Result<(), SqlError> {
        match self.shape(slot, Basis::Certain) {
            Shape::Scalar(ColumnType::Array(_)) => Err(no_order(span)),
            _ => check_sorted_type(self.special_type(slot), span),
        }
    }

    /// Notes that a part of a new pipeline would mean something else in dialect 2.
    pub(super) fn note_change(&mut self, span: Span, change: impl FnOnce() -> String) {
        if self.now.is_none() && !self.catalog.origin().is_stored && span.line > 0 {
            let span = self.uses.views.place(span);
            self.uses.changes.entry((span.line, span.column)).or_insert_with(change);
        }
    }
}

impl Names<'_, '_> {
    pub(super) fn infer(&mut self, basis: Basis) -> Inference<'_> {
        Inference::new(self, basis)
    }

    /// The certain shape of an expression. It is unknown in a dialect without typed values.
    pub(super) fn certain_shape(&mut self, expr: &Expr) -> Shape {
        if self.binder.rules.has_typed_values {
            self.infer(Basis::Certain).shape(expr)
        } else {
            Shape::Unknown
        }
    }

    /// Notes that a column has the values of an expression.
    pub(super) fn note_shape(&mut self, slot: Slot, expr: &Expr) {
        for basis in self.binder.bases() {
            let shape = self.infer(basis).shape(expr);
            if matches!(expr.kind, ExprKind::Text(_) | ExprKind::Parameter(_))
                && (basis, shape.scalar()) == (Basis::Certain, Some(ColumnType::Text))
            {
                self.binder.shapes.literals.insert(slot, expr.clone());
            }
            self.binder.shapes.slots.insert((slot, basis), shape);
        }
        if let Purpose::Describe(inferred) = &mut self.binder.purpose
            && !matches!(expr.kind, ExprKind::Path(_) | ExprKind::Cast { .. })
        {
            inferred.computed.insert(slot);
        }
    }

    /// Notes that a column has the elements of an array. Returns the type to which they must be cast, because
    /// an array has its times as texts.
    pub(super) fn note_element_shape(&mut self, slot: Slot, array: &Expr) -> Option<ColumnType> {
        for basis in self.binder.bases() {
            let shape = self.infer(basis).element(array);
            self.binder.shapes.slots.insert((slot, basis), shape);
        }
        let shape = self.binder.shape(slot, Basis::Certain);
        shape.scalar().filter(|_| shape.may_be_time())
    }

    /// A comparison with the casts of its operands written out, so that it can be taken apart.
    pub(super) fn with_casts<'e>(&mut self, expr: &'e Expr) -> Result<Cow<'e, Expr>, SqlError> {
        if !self.binder.rules.has_typed_values {
            return Ok(Cow::Borrowed(expr));
        }
        if let Some(other) = self.without_special_types(expr) {
            return Ok(Cow::Owned(other));
        }
        self.infer(Basis::Certain).with_casts(expr)
    }

    /// Casts a value, which has a program, and the column of a subquery, so that they can be compared.
    pub(super) fn compare_with_column(
        &mut self,
        (value, program): (&Expr, &mut (Program, String)),
        operator: BinaryOperator,
        (column, ops): (&mut Slot, &mut Vec<Op>),
    ) -> Result<(), SqlError> {
        let own = self.certain_shape(value).scalar().filter(|ty| *ty != ColumnType::Jsonb);
        let other = self.binder.common_column_type(&[*column]).unwrap_or_default();
        let other = other.filter(|ty| *ty != ColumnType::Jsonb);
        let (Some(own), Some(other)) = (own, other) else { return Ok(()) };
        let is_literal = own == ColumnType::Text
            && matches!(value.kind, ExprKind::Text(_) | ExprKind::Parameter(_));
        let ty = match if is_literal { Some(other) } else { own.common(other) } {
            Some(ColumnType::Array(_))
                if !matches!(operator, BinaryOperator::Equal | BinaryOperator::NotEqual) =>
            {
                return Err(no_order(value.span));
            }
            Some(ty) => ty,
            None if self.is_key(value) || self.binder.is_topic_key(*column) => return Ok(()),
            None => return Err(no_operator(value.span, operator, [own, other])),
        };
        if own != ty && !own.is_number() {
            *program = self.program(&cast(value.clone(), ty))?;
        }
        *column =
            self.binder.in_type((*column, value.span), (!ty.is_number()).then_some(ty), ops)?;
        Ok(())
    }

    /// How the types of its operands change a node.
    pub(super) fn typing_of(&mut self, expr: &Expr) -> Result<Typing, SqlError> {
        if let Some(table) = self.declaration {
            return Typing::declared(expr, table.is_derived());
        }
        if !self.binder.rules.has_typed_values {
            return Typing::untyped(expr);
        }
        if let ExprKind::Array(items) = &expr.kind
            && self.row_call != Some(expr.span)
            && items
                .iter()
                .any(|it| matches!(self.certain_shape(it).scalar(), Some(ColumnType::Array(_))))
        {
            return Err(no_nesting(expr.span));
        }
        let typing = self.infer(Basis::Certain).typing(expr)?;
        let is_arithmetic = matches!(expr.kind, ExprKind::Binary(..) | ExprKind::Call(_));
        let change = match (typing.operation, typing.result) {
            (Some(Operation::Quotient), _) => Some("truncates the quotient".to_owned()),
            (Some(Operation::IntegerHex), _) => Some("gives at most 8 digits".to_owned()),
            (Some(Operation::FloatExp), _) => Some("fails if it underflows".to_owned()),
            (Some(Operation::Concat(_)), _) => Some("takes NULL for an empty array".to_owned()),
            (Some(Operation::JsonbConcat), _) => Some("gives an array for two strings".to_owned()),
            (Some(Operation::Cast(cast)), _) if cast.prints_array() => {
                Some("writes the array in braces".to_owned())
            }
            (Some(Operation::Cast(cast)), _) if cast.prints_json() => {
                Some("writes a string in quotes".to_owned())
            }
            (_, Some(ty)) if is_arithmetic && typing.operands.iter().all(Option::is_none) => {
                Some(match ty.to {
                    CastType::Instant => {
                        "gives an instant, in UTC unless it has an offset".to_owned()
                    }
                    _ => format!("fails if it is out of range for {ty}"),
                })
            }
            _ => None,
        };
        if let Some(change) = change {
            self.binder.note_change(expr.span, || format!("`{}` {change}", canonical(expr)));
        }
        for (operand, cast) in children(expr).into_iter().zip(&typing.operands) {
            if let Some(cast) = cast {
                self.binder.note_change(operand.span, || {
                    format!("`{}` is cast to {cast}", canonical(operand))
                });
            }
        }
        Ok(typing)
    }

    fn shape_of_path(&mut self, path: &[Name], basis: Basis) -> Shape {
        if let [name] = path
            && let Some((_, shape)) = self.aliases.get(&name.text)
            && basis == Basis::Certain
        {
            return shape.clone();
        }
        let has_variable = path.len() > 1 && self.variables.contains(&path[0].text);
        let path = &path[usize::from(has_variable)..];
        let Ok((slot, taken)) = self.resolve(path) else { return Shape::Unknown };
        let shape = self.binder.shape(slot, basis);
        path[taken..].iter().fold(shape, |shape, name| basis.within_json(shape.field(&name.text)))
    }
}

impl Context for Names<'_, '_> {
    fn shape(&mut self, expr: &Expr, basis: Basis) -> Option<Shape> {
        self.binder.work += 1;
        if basis == Basis::Sampled
            && let certain @ Shape::Scalar(_) = self.certain_shape(expr)
        {
            return Some(certain);
        }
        if let Some(slot) = self.equal_row_result(expr) {
            return Some(self.binder.shape(slot, basis));
        }
        match &expr.kind {
            ExprKind::Parameter(number) => {
                let ty = self.binder.purpose.parameter_type(*number)?;
                Some(if basis == Basis::Certain { Shape::Scalar(ty) } else { Shape::of_type(ty) })
            }
            ExprKind::Path(path) if self.session_keyword(path).is_some() => {
                Some(Shape::Scalar(ColumnType::Text))
            }
            ExprKind::Path(path) => Some(self.shape_of_path(path, basis)),
            ExprKind::Subquery(_) => {
                let result = self.binder.subqueries.result_at(expr.span)?;
                Some(self.binder.shape(result, basis))
            }
            // The arguments of an aggregate do not see the aliases of `QUALIFY`.
            ExprKind::Call(call)
                if !self.aliases.is_empty()
                    && call.over.is_none()
                    && Aggregate::named(&call.name.text).is_some() =>
            {
                let aliases = std::mem::take(&mut self.aliases);
                let shape = self.infer(basis).shape(expr);
                self.aliases = aliases;
                Some(shape)
            }
            _ => None,
        }
    }

    fn is_key(&mut self, expr: &Expr) -> bool {
        let ExprKind::Path(path) = &expr.kind else { return false };
        self.resolve(path).is_ok_and(|(slot, _)| self.binder.is_topic_key(slot))
    }
}
