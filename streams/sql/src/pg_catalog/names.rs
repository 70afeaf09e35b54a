//! What the name of a table means: a topic, a table in the schema `public`, or a relation of the catalog.
//!
//! In dialect 3, `public.x` and `vltava.public.x` always mean `x`. In dialect 2:
//!
//! | written | a query or a change | a new pipeline |
//! | --- | --- | --- |
//! | `"public.x"` | the topic `public.x` | the same |
//! | `"public"."x"` | `x` | rejected |
//! | `public.x` | the one that exists; rejected if both do | the topic `public.x`; rejected if both exist |
//! | `pg_catalog.x` | a relation of the catalog, or rejected | rejected |
//!
//! **Invariant:** a new topic can make a name ambiguous, but never gets the rows of a table or stands in for
//! the catalog. A stored statement of an earlier dialect is not checked: its names are always whole.

use std::borrow::Cow;

use super::{DATABASE, Relation, SCHEMA, tables, unsupported};
use crate::ast::{CreatePipeline, Expr, ExprKind, Name, Spelling, TableName, Target};
use crate::catalog::Catalog;
use crate::error::{Span, SqlError, SqlState};
use crate::rules::Rules;

/// The tables and views in `pg_catalog` of PostgreSQL 15, each without its `pg_`. Clients write them without
/// the schema, too.
const POSTGRES_RELATIONS: &str = "\
    aggregate am amop amproc attrdef attribute auth_members authid available_extension_versions \
    available_extensions backend_memory_contexts cast class collation config constraint conversion cursors \
    database db_role_setting default_acl depend description enum event_trigger extension file_settings \
    foreign_data_wrapper foreign_server foreign_table group hba_file_rules ident_file_mappings index \
    indexes inherits init_privs language largeobject largeobject_metadata locks matviews namespace opclass \
    operator opfamily parameter_acl partitioned_table policies policy prepared_statements prepared_xacts \
    proc publication publication_namespace publication_rel publication_tables range replication_origin \
    replication_origin_status replication_slots rewrite roles rules seclabel seclabels sequence sequences \
    settings shadow shdepend shdescription shmem_allocations shseclabel stat_activity stat_all_indexes \
    stat_all_tables stat_archiver stat_bgwriter stat_database stat_database_conflicts stat_gssapi \
    stat_progress_analyze stat_progress_basebackup stat_progress_cluster stat_progress_copy \
    stat_progress_create_index stat_progress_vacuum stat_recovery_prefetch stat_replication \
    stat_replication_slots stat_slru stat_ssl stat_subscription stat_subscription_stats stat_sys_indexes \
    stat_sys_tables stat_user_functions stat_user_indexes stat_user_tables stat_wal stat_wal_receiver \
    stat_xact_all_tables stat_xact_sys_tables stat_xact_user_functions stat_xact_user_tables \
    statio_all_indexes statio_all_sequences statio_all_tables statio_sys_indexes statio_sys_sequences \
    statio_sys_tables statio_user_indexes statio_user_sequences statio_user_tables statistic statistic_ext \
    statistic_ext_data stats stats_ext stats_ext_exprs subscription subscription_rel tables tablespace \
    timezone_abbrevs timezone_names transform trigger ts_config ts_config_map ts_dict ts_parser \
    ts_template type user user_mapping user_mappings views";

/// The relation of the catalog that a query names; `None` for a table or a topic. Fails for one that is not
/// supported.
pub(crate) fn catalog_relation(
    name: &TableName,
    catalog: &dyn Catalog,
) -> Result<Option<&'static Relation>, SqlError> {
    let name = &*without_database(name, catalog);
    let own = match name.split_schema() {
        Some((schema, own)) if schema.eq_ignore_ascii_case("pg_catalog") => own,
        _ => &name.text,
    };
    let found = Relation::named(own);
    if found.is_some() || !(has_catalog_schema(name) || is_postgres_relation(own)) {
        return Ok(found);
    }
    let text = &name.text;
    let error = SqlError::new(name.span, format!("the catalog has no relation {text}"), "");
    let mut error = unsupported(error);
    if catalog.topic(text).is_some() {
        error.help = format!("write {SCHEMA}.\"{text}\" for the topic with this name");
    }
    Err(error)
}

/// The name of the table or the topic that a query or a change means. Fails if it may mean two, or if it has
/// a schema of the catalog.
pub fn without_schema(name: &TableName, catalog: &dyn Catalog) -> Result<Name, SqlError> {
    let name = &*without_database(name, catalog);
    let whole = name.text.as_str();
    let span = name.span;
    let text = match name.split_schema() {
        Some((schema, own)) if has_schemas(catalog) && schema.eq_ignore_ascii_case(SCHEMA) => own,
        Some((SCHEMA, own)) if name.spelling == Spelling::Quoted => own,
        Some((SCHEMA, own)) => match (topic_of(whole, catalog), topic_of(own, catalog)) {
            (None, _) => own,
            (Some(one), Some(other)) if one != other => {
                let message = format!("{whole} means both the topic {one} and the topic {other}");
                return Err(
                    SqlError::new(span, message, choices(own)).with_state(SqlState::AmbiguousAlias)
                );
            }
            (Some(_), _) => whole,
        },
        _ if has_catalog_schema(name) => {
            let message = format!("{whole} is in PostgreSQL's catalog, which only SELECT can read");
            let help = format!("write \"{whole}\" for a topic with this name");
            return Err(
                SqlError::new(span, message, help).with_state(SqlState::FeatureNotSupported)
            );
        }
        _ => whole,
    };
    Ok(Name { text: text.to_owned(), span })
}

/// Like [`without_schema`], for a table that must exist. The result has the spelling of its declaration.
pub fn existing_name(written: &TableName, catalog: &dyn Catalog) -> Result<Name, SqlError> {
    let Name { text, span } = without_schema(written, catalog)?;
    Ok(Name { text: defined_name(&text, written, catalog).unwrap_or(text), span })
}

/// The name of the only declared table that differs just in case from a name that means nothing.
pub(crate) fn defined_name(
    name: &str,
    written: &TableName,
    catalog: &dyn Catalog,
) -> Option<String> {
    let is_quoted = written.span.length as usize > written.text.chars().count();
    if is_quoted || !Rules::of_query(catalog).ignores_case || topic_of(name, catalog).is_some() {
        return None;
    }
    let all = tables(catalog);
    let name = Name { text: name.to_owned(), span: Span::default() };
    let other = name.respelled(all.iter().map(|it| it.name.as_str()))?.text;
    catalog.declaration(&other).ok()?.map(|_| other)
}

/// The name of the table or the topic that a pipeline means. Before dialect 3, it rejects a new name whose
/// author may mean a schema. Older nodes read the stored text too, and take the whole name for a topic.
pub(crate) fn name_in_pipeline(
    name: &TableName,
    catalog: &dyn Catalog,
) -> Result<String, SqlError> {
    match name.split_schema() {
        _ if has_schemas(catalog) => Ok(without_schema(name, catalog)?.text),
        _ if catalog.origin().is_stored => Ok(name.text.clone()),
        Some((SCHEMA, own)) if name.spelling == Spelling::Quoted => {
            let message = "a name in a pipeline cannot have a schema";
            Err(SqlError::new(name.span, message, choices(own))
                .with_state(SqlState::FeatureNotSupported))
        }
        _ => without_schema(name, catalog).map(|_| name.text.clone()),
    }
}

/// A pipeline without the schemas of the topics that it writes.
pub(crate) fn without_schemas<'c>(
    create: &'c CreatePipeline,
    catalog: &dyn Catalog,
) -> Result<Cow<'c, CreatePipeline>, SqlError> {
    if !has_schemas(catalog) {
        return Ok(Cow::Borrowed(create));
    }
    let mut create = create.clone();
    if let Target::Topic(target) = &mut create.target {
        *target = without_schema(target, catalog)?.into();
    }
    for (_, value) in &mut create.options {
        *value = topic_without_schema(value, catalog);
    }
    Ok(Cow::Owned(create))
}

/// An expression that may name a topic, without the schema.
pub(crate) fn topic_without_schema(expr: &Expr, catalog: &dyn Catalog) -> Expr {
    match &expr.kind {
        ExprKind::Path(path) if has_schemas(catalog) => {
            Expr { kind: ExprKind::Path(path[schema_names(path)..].to_vec()), span: expr.span }
        }
        _ => expr.clone(),
    }
}

/// The number of names at the start of a table's name that stand for the schema `public`.
pub(crate) fn schema_names(path: &[Name]) -> usize {
    let is = |name: &Name, text: &str| name.text.eq_ignore_ascii_case(text);
    match path {
        [database, schema, _, ..] if is(database, DATABASE) && is(schema, SCHEMA) => 2,
        [schema, _, ..] => usize::from(is(schema, SCHEMA)),
        _ => 0,
    }
}

fn has_schemas(catalog: &dyn Catalog) -> bool {
    Rules::of_query(catalog).has_schemas
}

/// The name without a `vltava.` before its schema.
fn without_database<'n>(name: &'n TableName, catalog: &dyn Catalog) -> Cow<'n, TableName> {
    let rest = name.split_schema().filter(|it| it.0.eq_ignore_ascii_case(DATABASE));
    let rest = rest.map(|(_, rest)| TableName { text: rest.to_owned(), ..name.clone() });
    let has_schema = |rest: &TableName| {
        has_catalog_schema(rest)
            || rest.split_schema().is_some_and(|it| it.0.eq_ignore_ascii_case(SCHEMA))
    };
    rest.filter(|it| has_schema(it) && has_schemas(catalog)).map_or(Cow::Borrowed(name), Cow::Owned)
}

/// The visible topic that has this name, or is declared with it.
fn topic_of(name: &str, catalog: &dyn Catalog) -> Option<String> {
    match catalog.declaration(name) {
        Ok(Some(table)) => Some(table.topic),
        Ok(None) if catalog.topic(name).is_none() => None,
        Ok(None) | Err(_) => Some(name.to_owned()),
    }
}

fn choices(own: &str) -> String {
    format!("write \"{own}\", or \"{SCHEMA}.{own}\" if the dot is a part of the name")
}

fn has_catalog_schema(name: &TableName) -> bool {
    name.split_schema().is_some_and(|(schema, _)| {
        ["pg_catalog", "information_schema"].iter().any(|it| it.eq_ignore_ascii_case(schema))
    })
}

fn is_postgres_relation(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name.strip_prefix("pg_").is_some_and(|own| POSTGRES_RELATIONS.split(' ').any(|it| it == own))
}
