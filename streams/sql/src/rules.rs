//! The differences between the dialects.
//!
//! A statement is stored as text, with the number of its dialect. The binder and the lowering never compare
//! that number, but test named flags. The flags of a released dialect must never change.

use vltava_streams::weighted::planted;

use crate::ast::{CreateTable, Expr, ExprKind, Name};
use crate::catalog::{Catalog, FIRST_DIALECT, SECOND_DIALECT, StatementOrigin};
use crate::declaration::Declaration;
use crate::error::{Span, SqlError, SqlState};

/// The rules by which a statement is bound and lowered. Dialect 1 has none of these flags.
#[derive(Clone, Copy, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "independent rules")]
pub(crate) struct Rules {
    // The language: which statements are valid, and what they mean.
    /// The syntax, the functions and the operators that release 1.0 lacks are allowed.
    pub(crate) allows_new_constructs: bool,
    /// Tables are computed with weighted rows instead of upserts.
    pub(crate) has_weights: bool,
    /// A topic is read as its declaration or its mark says.
    pub(crate) reads_declarations: bool,
    /// The known fields of the inputs decide which of them has a column.
    pub(crate) resolves_by_fields: bool,
    /// `count(o)` of an input, and an unknown kind of join, are errors instead of a field and an alias.
    pub(crate) rejects_misread_names: bool,
    /// Keys are equal if their times are equal, even if those have different types.
    pub(crate) unifies_times: bool,
    /// Joins and patterns compare the microseconds of times in fields.
    pub(crate) compares_micros: bool,
    /// Windows that advance by whole weeks start on a Monday.
    pub(crate) starts_weeks_on_monday: bool,
    /// A table can have a row whose only key is NULL.
    pub(crate) allows_null_key: bool,
    /// Materialized views are allowed, and so is each query that such a view can have.
    pub(crate) has_materialized_views: bool,
    /// Values whose types are certain behave as in PostgreSQL, and there are UUIDs and typed arrays.
    pub(crate) has_typed_values: bool,
    /// A name without quotes can mean the only known name that differs in case.
    pub(crate) ignores_case: bool,
    /// `public.t` and `vltava.public.t` always mean `t`.
    pub(crate) has_schemas: bool,
    /// The plain name of a compacted topic means its table.
    pub(crate) reads_compacted_as_table: bool,
    /// A table that a statement writes has a declaration with the types and the key of the result.
    pub(crate) declares_results: bool,
    /// A list with `DISTINCT` is sorted, and has only one of two equal intervals.
    pub(crate) sorts_distinct_lists: bool,
    /// The lists that a `SELECT` collects from a table without an order all have the order of its input,
    /// or else at least the same one.
    pub(crate) aligns_lists: bool,
    /// Plain views are expanded, and a statement may have more relations.
    pub(crate) has_views: bool,
    /// The constructs that release 1.1 lacks are allowed, such as the functions that return rows.
    pub(crate) allows_third_constructs: bool,
    /// A `DELETE` by key reports the number of rows that existed, instead of the number of its keys.
    pub(crate) counts_deleted_rows: bool,

    // The plan: its operators, its stores, and the records that it writes.
    /// A value keeps its union branch, its message and its precision, or is rejected. Otherwise, see
    /// [`vltava_schemas::Branches::takes_first`].
    pub(crate) preserves_types: bool,
    /// `o."a.b"` and `o.a.b` are different expressions.
    pub(crate) distinguishes_quoted_fields: bool,
    /// The length of a key and the number of header names are limited.
    pub(crate) limits_records: bool,
    /// If the new result of a key fails, its previous result is deleted.
    pub(crate) deletes_failed_results: bool,
    /// An aggregate that never subtracts rounds a fraction with too many digits.
    pub(crate) rounds_aggregates: bool,
    /// A source that occurs several times is computed once.
    pub(crate) shares_sources: bool,
    /// `DISTINCT` aggregates with equal arguments use one store.
    pub(crate) shares_marks: bool,
    /// With `HOP`, `SESSION` and `keep`, the values of `DISTINCT` aggregates are rows of their own store.
    pub(crate) stores_distinct_values: bool,
    /// The rows of a window are combined before they are repartitioned.
    pub(crate) combines_rows: bool,
    /// A ranking is not written again for a row that gets no place in it.
    pub(crate) skips_unchanged_rankings: bool,
    /// The operator of a lookup is named after its store.
    pub(crate) names_lookups: bool,
    /// A join of two streams tests the conditions on its right side before it stores a row.
    pub(crate) filters_right_side: bool,
    /// A join of two streams stores a rarely read side in chunks.
    pub(crate) stores_chunks: bool,
    /// The weighted rows of a group are added up before their shuffle.
    pub(crate) combines_changes: bool,
    /// `min` and `max` keep only one value also after a union or an inner join of streams.
    pub(crate) derives_growth: bool,
    /// Groups and `DISTINCT` aggregates show the values of a row, and not the normalized ones of their key.
    pub(crate) keeps_spellings: bool,
    /// The operators over tables have their own number of partitions, and the option `partitions` exists.
    pub(crate) has_width: bool,
    /// An input is repartitioned if the tasks would otherwise form a cycle.
    pub(crate) avoids_cycles: bool,
    /// Rows are grouped before their joins with small tables.
    pub(crate) groups_below_joins: bool,
    /// Over a table and with `OVER`, the sort keys of a list do not count toward its limit.
    pub(crate) exempts_sort_keys: bool,
}

/// Builds [`Rules`]. A planted bug with the name of a flag inverts that flag.
macro_rules! rules {
    ($($flag:ident: $is_set:expr,)*) => {
        Rules { $($flag: ($is_set) != planted(stringify!($flag)),)* }
    };
}

impl Rules {
    /// The rules of a pipeline. Until the cluster is finalized, it has the language of release 1.0.
    pub(crate) fn of_pipeline(catalog: &dyn Catalog) -> Self {
        let StatementOrigin { dialect, is_finalized, .. } = catalog.origin();
        Self::of(dialect, if is_finalized { dialect } else { FIRST_DIALECT })
    }

    /// The rules of a query. It is never stored, so it never has the language of release 1.0, and it has the
    /// plans that change no result, or only correct one.
    pub(crate) fn of_query(catalog: &dyn Catalog) -> Self {
        let dialect = catalog.origin().dialect;
        Self {
            combines_changes: true,
            derives_growth: true,
            keeps_spellings: true,
            allows_third_constructs: true,
            ..Self::of(dialect, dialect.max(SECOND_DIALECT))
        }
    }

    /// The rules of a query that reads PostgreSQL's catalog, whatever the dialect of the cluster is.
    pub(crate) fn of_catalog() -> Self {
        Self::of(3, 3)
    }

    /// Whether a table is read and written as a declaration says. Earlier dialects ignore a derived one, so
    /// their results do not change when the writer of the table moves to dialect 3.
    pub(crate) fn applies(self, table: &Declaration) -> bool {
        self.declares_results || !table.is_derived()
    }

    /// The plans of one dialect, for the language of the same or another one.
    fn of(plan: u16, language: u16) -> Self {
        rules! {
            allows_new_constructs: language >= 2,
            has_weights: language >= 2,
            reads_declarations: language >= 2,
            resolves_by_fields: language >= 2,
            rejects_misread_names: language >= 2,
            unifies_times: language >= 2,
            compares_micros: language >= 2,
            starts_weeks_on_monday: language >= 2,
            allows_null_key: language >= 2,
            has_materialized_views: language >= 3,
            has_typed_values: language >= 3,
            ignores_case: language >= 3,
            has_schemas: language >= 3,
            reads_compacted_as_table: language >= 3,
            declares_results: language >= 3,
            sorts_distinct_lists: language >= 3,
            aligns_lists: language >= 3,
            has_views: language >= 3,
            allows_third_constructs: language >= 3,
            counts_deleted_rows: language >= 3,

            preserves_types: plan >= 2,
            distinguishes_quoted_fields: plan >= 2,
            limits_records: plan >= 2,
            deletes_failed_results: plan >= 2,
            rounds_aggregates: plan >= 2,
            shares_sources: plan >= 2,
            shares_marks: plan >= 2,
            stores_distinct_values: plan >= 3,
            combines_rows: plan >= 2,
            skips_unchanged_rankings: plan >= 2,
            names_lookups: plan >= 2,
            filters_right_side: plan >= 2,
            stores_chunks: plan >= 2,
            combines_changes: plan >= 3,
            derives_growth: plan >= 3,
            has_width: plan >= 3,
            avoids_cycles: plan >= 3,
            groups_below_joins: plan >= 3,
            keeps_spellings: plan >= 3,
            exempts_sort_keys: plan >= 3,
        }
    }
}

impl Declaration {
    /// Checks a new `CREATE TABLE` by the rules of the catalog's dialect.
    pub fn in_dialect(create: &CreateTable, catalog: &dyn Catalog) -> Result<Self, SqlError> {
        let rules = Rules::of_query(catalog);
        let mut create = create.clone();
        let span = create.name.span;
        for name in create.primary_key.iter_mut().filter(|_| rules.ignores_case) {
            if let Some(other) = name.respelled(create.columns.iter().map(|it| it.0.text.as_str()))
            {
                *name = other;
            }
        }
        if rules.has_typed_values
            && create.columns.iter().any(|(_, ty)| ty.name.text == "uuid")
            && !create.options.iter().any(|(name, _)| name.text.eq_ignore_ascii_case("uuids"))
        {
            let value = Expr { kind: ExprKind::Text("checked".to_owned()), span };
            create.options.push((Name { text: "uuids".to_owned(), span }, value));
        }
        Self::check_written_options(&create)?;
        let table = Self::new(&create)?;
        if table.has_new_types() && !rules.has_typed_values {
            let message =
                "a table needs dialect 3 for DEFAULT, arrays, checked UUIDs and the type any";
            let help = "write jsonb or text, and no default, or select dialect 3 with sql.dialect";
            return Err(
                SqlError::new(span, message, help).with_state(SqlState::FeatureNotSupported)
            );
        }
        table.check_defaults(rules)?;
        Ok(table)
    }
}

/// The error for a construct of dialect 3 in an earlier one.
pub(crate) fn needs_dialect(what: &str, span: Span) -> SqlError {
    let help = "select it with `vltava config alter cluster --set sql.dialect=3`; after an upgrade, run \
        `vltava cluster finalize` first";
    SqlError::new(span, format!("{what} needs dialect 3 of SQL"), help)
        .with_state(SqlState::FeatureNotSupported)
}
