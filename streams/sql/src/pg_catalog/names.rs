//! What the name of a table means: a topic, a table in the schema `public`, or a relation of the catalog.
//!
//! | written | a query or a change | a new pipeline |
//! | --- | --- | --- |
//! | `"public.x"` | the topic `public.x` | the same |
//! | `"public"."x"` | `x` | rejected |
//! | `public.x` | the one that exists; rejected if both do | the topic `public.x`; rejected if both exist |
//! | `pg_catalog.x` | a relation of the catalog, or rejected | rejected |
//!
//! **Invariant:** a new topic can make a name ambiguous, but never gets the rows of a table or stands in for
//! the catalog. A stored statement is not checked: its names are always whole, as in every release.

use super::{Relation, SCHEMA, unsupported};
use crate::ast::{Name, Spelling, TableName};
use crate::catalog::Catalog;
use crate::error::{SqlError, SqlState};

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
    let whole = name.text.as_str();
    let span = name.span;
    let text = match name.split_schema() {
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

/// Rejects a name in a new pipeline whose author may mean a schema. Older nodes read the stored text too, and
/// take the whole name for a topic.
pub(crate) fn check_in_pipeline(name: &TableName, catalog: &dyn Catalog) -> Result<(), SqlError> {
    match name.split_schema() {
        _ if catalog.origin().is_stored => Ok(()),
        Some((SCHEMA, own)) if name.spelling == Spelling::Quoted => {
            let message = "a name in a pipeline cannot have a schema";
            Err(SqlError::new(name.span, message, choices(own))
                .with_state(SqlState::FeatureNotSupported))
        }
        _ => without_schema(name, catalog).map(drop),
    }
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
