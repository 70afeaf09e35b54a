//! The names of subjects and contexts.
//!
//! A subject in the context `.eu` is called `:.eu:orders-value`. One in the default context, `.`, has no
//! prefix. A *scope* is what has a configuration and a mode: a subject, a context (`:.eu:`), or with `None`
//! the default context.

use super::RegistryError;

pub const DEFAULT_CONTEXT: &str = ".";
/// The scope from which all contexts inherit.
pub(super) const GLOBAL: &str = ":.__GLOBAL:";
/// In front of a prefix of subjects, it stands for all contexts.
const ALL_CONTEXTS: &str = ":*:";
const NAME_BYTES_MAX: usize = 1024;

/// The context of a name, and the rest.
fn split(name: &str) -> (&str, &str) {
    match name.strip_prefix(':').filter(|rest| rest.starts_with('.')) {
        Some(rest) => rest.split_once(':').unwrap_or((rest, "")),
        None => (DEFAULT_CONTEXT, name),
    }
}

fn join(context: &str, rest: &str) -> String {
    // Without its prefix, such a rest would be read as a context.
    if context == DEFAULT_CONTEXT && !rest.starts_with(":.") {
        rest.to_owned()
    } else {
        format!(":{context}:{rest}")
    }
}

pub fn context(name: &str) -> &str {
    split(name).0
}

/// The name without its context. Empty for a context.
pub fn unqualified(name: &str) -> &str {
    split(name).1
}

/// The one spelling of a scope. Errors: `InvalidSubject`.
pub fn scope(name: Option<&str>) -> Result<Option<String>, RegistryError> {
    let name = name.unwrap_or_default();
    let (context, rest) = split(name);
    if name.len() > NAME_BYTES_MAX
        || name.contains(char::is_control)
        || name.starts_with(ALL_CONTEXTS)
        || matches!(rest, "__GLOBAL" | "__EMPTY")
    {
        return Err(invalid(name));
    }
    Ok(Some(join(context, rest)).filter(|name| !name.is_empty()))
}

/// The one spelling of a subject. Errors: `InvalidSubject`.
pub fn subject(name: &str) -> Result<String, RegistryError> {
    let is_subject = |name: &String| !unqualified(name).is_empty() && !name.starts_with(GLOBAL);
    scope(Some(name))?.filter(is_subject).ok_or_else(|| invalid(name))
}

fn invalid(name: &str) -> RegistryError {
    RegistryError::InvalidSubject(name.chars().take(100).flat_map(char::escape_debug).collect())
}

/// The subject that a reference in a schema of the subject `parent` names.
pub fn referenced(parent: &str, name: &str) -> String {
    let (own, rest) = split(name);
    join(if name.starts_with(":.") { own } else { context(parent) }, rest)
}

/// The scope of a context.
pub fn scope_of(context: &str) -> Option<String> {
    Some(join(context, "")).filter(|name| !name.is_empty())
}

/// A scope, and those that it inherits from, the nearest first. As in Confluent's registry, other contexts do
/// not inherit from the default one.
pub(super) fn inheritance(scope: Option<&str>) -> [Option<String>; 3] {
    let context = scope_of(context(scope.unwrap_or_default()));
    [scope.map(str::to_owned), context, Some(GLOBAL.to_owned())]
}

pub(super) fn is_in_scope(subject: &str, scope: Option<&str>) -> bool {
    match (scope, split(scope.unwrap_or_default())) {
        (Some(GLOBAL), _) => true,
        (_, (wanted, "")) => context(subject) == wanted,
        _ => Some(subject) == scope,
    }
}

pub(super) fn has_prefix(subject: &str, prefix: &str) -> bool {
    let (own, rest) = split(subject);
    match (prefix.strip_prefix(ALL_CONTEXTS), split(prefix)) {
        (Some(start), _) => rest.starts_with(start),
        (None, (wanted, start)) => own == wanted && rest.starts_with(start),
    }
}
