//! The other columns of a table whose primary key is in `GROUP BY`.
//!
//! All rows of a group have the same value in such a column, so a hidden `min` finds it. The key of the
//! result stays that of `GROUP BY`.

use super::plain_call;
use crate::expr::{Aggregate, Program};
use crate::plan::scope::Names;
use crate::plan::tree::{Op, Slot};

impl Names<'_, '_> {
    /// Lets a column keep its value in the groups, if their keys determine it. Returns whether they do.
    pub(in crate::plan) fn keep_in_groups(&mut self, slot: Slot) -> bool {
        let (Some(group), binder) = (&mut self.group, &mut *self.binder) else { return false };
        if !binder.rules.allows_third_constructs {
            return false;
        }
        let is_key = |slot: &Slot| group.keys.iter().any(|(_, key)| key == slot);
        if is_key(&slot) || group.after.iter().any(|op| op.result() == Some(slot)) {
            return true;
        }
        // The records of a stream can look up different versions of a row.
        if !group.is_over_table && !binder.ends {
            return false;
        }
        let is_in_all_sets = |slot: &Slot| {
            is_key(slot) && group.sets.iter().flat_map(|it| &it.all).all(|set| set.contains(slot))
        };
        let column = &binder.columns[slot];
        let record = column.declared_in.or(column.member_of);
        let is_determined = self.relations.iter().any(|table| {
            let key = &binder.columns[table.key];
            let primary = key.primary_key.as_deref().unwrap_or_default();
            (table.record, key.member_of) == (record, record)
                && !primary.is_empty()
                && primary.iter().all(is_in_all_sets)
        });
        if is_determined {
            // Unlike the value itself, its packed form always has an order, and keeps its spelling.
            let text = format!("value of {}", binder.texts(&[slot]));
            let (input, result) = (binder.column(&text), binder.column(&text));
            group.before.push(Op::Let(input, Program::packed(slot)));
            group.aggregates.push((String::new(), plain_call(Aggregate::Min, input, result)));
            group.after.push(Op::Let(slot, Program::unpacked(result)));
        }
        is_determined
    }

    /// The same for all columns of `*`, or of `alias.*`.
    pub(in crate::plan) fn keep_all_in_groups(&mut self, alias: Option<&str>) -> bool {
        let relations =
            self.relations.iter().filter(|it| alias.is_none() || it.alias.as_deref() == alias);
        let mut items = relations.flat_map(|it| &it.items);
        self.binder.rules.allows_third_constructs
            && items.all(|(name, slot)| name.is_some() && self.keep_in_groups(*slot))
    }
}
