//! What becomes of a pipeline's state if another statement replaces its own.

use std::collections::BTreeSet;

use vltava_sql::{Plan, StoreShape};

/// Whether `new` can continue with the state of `old`. If so, returns a sentence for each way in which its
/// results will differ from those that it would compute from the beginning; otherwise a clause with the
/// cause.
///
/// It can only if both read the same topics. So whoever may run the new one may also read the old state.
pub(super) fn compare(old: &Plan, new: &Plan) -> Result<Vec<String>, String> {
    let inputs = |plan: &Plan| -> BTreeSet<_> {
        plan.reads.iter().map(|input| (input.topic.clone(), input.is_table)).collect()
    };
    if inputs(old) != inputs(new) {
        return Err("it reads other topics, or reads them in another way".to_owned());
    }
    if old.writes.is_table != new.writes.is_table {
        return Err("one result is a table, and the other a stream".to_owned());
    }
    if old.writes.worker != new.writes.worker {
        return Err("rows that wait for a worker would go elsewhere".to_owned());
    }
    if old.writes.topic.is_some() != new.writes.topic.is_some() {
        return Err("one writes to a database, and the other to a topic".to_owned());
    }
    let key_schema = |plan: &Plan, topic: &str| plan.schemas.get(&format!("{topic}-key")).copied();
    let is_decoded_anew =
        |topic| key_schema(old, topic).is_some() != key_schema(new, topic).is_some();
    if !old.stores.is_empty() && new.reads.iter().any(|input| is_decoded_anew(&input.topic)) {
        return Err("the keys of an input have gained or lost a schema".to_owned());
    }
    let table = new
        .writes
        .topic
        .as_ref()
        .filter(|_| new.writes.is_table && old.writes.topic == new.writes.topic);
    if table.is_some_and(|table| key_schema(old, table) != key_schema(new, table)) {
        return Err("the keys of its table have another schema, and so other bytes".to_owned());
    }
    new.check_state_of(old)?;
    let mut notes = compare_stores(&old.stores, &new.stores)?;
    let text = |plan: &Plan| plan.output_schema().map(|it| it.schema.text().to_owned());
    if table.is_some() && text(old) != text(new) {
        notes.push("A row keeps its old schema until it changes.".to_owned());
    }
    let topics = |plan: &Plan| plan.topology("old", None).build().map(|it| it.topics()).ok();
    if topics(old) != topics(new) {
        return Err("its tasks pass records to each other in another way".to_owned());
    }
    if new.writes.is_table && old.writes.topic != new.writes.topic {
        notes.push("The new table gets a row only when that row changes.".to_owned());
    } else if new.writes.is_table {
        if (&old.columns, &old.expressions) != (&new.columns, &new.expressions) {
            notes.push("A row keeps its old columns until it changes.".to_owned());
        }
        if old.origin != new.origin {
            notes.push("A row is tested with the new conditions only when it changes.".to_owned());
        }
    }
    Ok(notes)
}

fn compare_stores(old: &[StoreShape], new: &[StoreShape]) -> Result<Vec<String>, String> {
    if let Some(gone) = old.iter().find(|old| new.iter().all(|new| new.name != old.name)) {
        return Err(format!("it no longer has the store {}", gone.name));
    }
    let mut notes = Vec::new();
    for StoreShape { name, shape, aggregates, filters, .. } in new {
        let old = old.iter().find(|old| old.name == *name);
        let old = old.ok_or_else(|| format!("it needs the new store {name}"))?;
        if old.shape != *shape {
            return Err(format!("the store {name} has `{}`, and would need `{shape}`", old.shape));
        }
        let (kept, added): (Vec<_>, Vec<_>) = aggregates
            .iter()
            .map(String::as_str)
            .partition(|it| old.aggregates.iter().any(|old| old == it));
        if !added.is_empty() {
            let kept = if kept.is_empty() { "nothing".to_owned() } else { kept.join(", ") };
            notes.push(format!("In {name}, these start now: {}. Kept: {kept}.", added.join(", ")));
        }
        if old.filters != *filters {
            notes.push(format!(
                "The existing state of {name} was filtered with the old conditions, not the new \
                 ones."
            ));
        }
    }
    Ok(notes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(name: &str, shape: &str, aggregates: &[&str], filter: &str) -> StoreShape {
        StoreShape {
            name: name.to_owned(),
            shape: shape.to_owned(),
            aggregates: aggregates.iter().map(|it| (*it).to_owned()).collect(),
            exact_texts: Vec::new(),
            filters: vec![filter.to_owned()],
        }
    }

    #[test]
    fn state_continues_wholly_in_part_or_not_at_all() {
        let old = [store("s", "by a", &["count(*)", "sum(x)"], "x > 0")];
        let compared = |new: &[StoreShape]| compare_stores(&old, new).map(|notes| notes.join(" "));
        for (new, expected) in [
            (store("s", "by a", &["sum(x)"], "x > 0"), Ok("")),
            (
                store("s", "by a", &["sum(x)", "max(x)"], "x > 0"),
                Ok("start now: max(x). Kept: sum(x)."),
            ),
            (store("s", "by a", &["sum(x)"], "x > 1"), Ok("the old conditions")),
            (store("s", "by b", &["sum(x)"], "x > 0"), Err("would need `by b`")),
            (store("t", "by a", &["sum(x)"], "x > 0"), Err("no longer has the store s")),
        ] {
            let is_expected = match (&compared(std::slice::from_ref(&new)), expected) {
                (Ok(notes), Ok("")) => notes.is_empty(),
                (Ok(text), Ok(part)) | (Err(text), Err(part)) => text.contains(part),
                _ => false,
            };
            assert!(is_expected, "{new:?}");
        }
        let more = [old[0].clone(), store("join", "", &[], "")];
        assert_eq!(compared(&more), Err("it needs the new store join".to_owned()));
    }
}
