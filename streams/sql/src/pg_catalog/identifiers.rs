//! Names within texts, as PostgreSQL writes and reads them.

/// The keywords of PostgreSQL that a name can be only in quotes, in all or in some places. Each list has its
/// category in `pg_get_keywords()`.
pub(super) const KEYWORDS: [(&str, &str); 3] = [
    (
        "R",
        "all analyse analyze and any array as asc asymmetric both case cast check collate column \
         constraint create current_catalog current_date current_role current_time current_timestamp \
         current_user default deferrable desc distinct do else end except false fetch for foreign from \
         grant group having in initially intersect into lateral leading limit localtime localtimestamp not \
         null offset on only or order placing primary references returning select session_user some \
         symmetric table then to trailing true union unique user using variadic when where window with",
    ),
    (
        "T",
        "authorization binary collation concurrently cross current_schema freeze full ilike inner is \
         isnull join left like natural notnull outer overlaps right similar tablesample verbose",
    ),
    (
        "C",
        "between bigint bit boolean char character coalesce dec decimal exists extract float greatest \
         grouping inout int integer interval least national nchar none normalize nullif numeric out \
         overlay position precision real row setof smallint substring time timestamp treat trim values \
         varchar",
    ),
];

/// A name, in quotes if it needs them.
pub(super) fn quote(name: &str) -> String {
    let is_plain = name.starts_with(|it: char| it.is_ascii_lowercase() || it == '_')
        && name.chars().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit() || it == '_')
        && !KEYWORDS.iter().any(|(_, words)| words.split(' ').any(|it| it == name));
    if is_plain { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

/// The parts of a name with dots, each as it is spelled, and whether it has quotes. `None` if the text is
/// not a name.
pub(super) fn split(text: &str) -> Option<Vec<(String, bool)>> {
    let mut parts = Vec::new();
    let mut rest = text.trim();
    loop {
        let is_quoted = rest.starts_with('"');
        let mut part = String::new();
        if !is_quoted {
            let is_end = |it: char| !it.is_alphanumeric() && it != '_';
            let (word, after) = rest.split_at(rest.find(is_end).unwrap_or(rest.len()));
            part.push_str(word);
            rest = after;
        }
        while is_quoted && let Some(inner) = rest.strip_prefix('"') {
            let (piece, after) = inner.split_once('"')?;
            part.push_str(piece);
            part.extend(after.starts_with('"').then_some('"'));
            rest = after;
        }
        if part.is_empty() {
            return None;
        }
        parts.push((part, is_quoted));
        if rest.is_empty() {
            return Some(parts);
        }
        rest = rest.trim_start().strip_prefix('.')?.trim_start();
    }
}

/// The name that PostgreSQL takes a part for.
pub(super) fn folded((text, is_quoted): &(String, bool)) -> String {
    if *is_quoted { text.clone() } else { text.to_ascii_lowercase() }
}
