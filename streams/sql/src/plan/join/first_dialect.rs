//! Joins of two tables in dialect 1. Their plans are a stored format, and must not change.

use super::Joining;
use crate::error::SqlError;
use crate::plan::Binder;
use crate::plan::from::Joined;
use crate::plan::tree::{JoinMethod, Key, KeyForm};

impl Binder<'_> {
    pub(super) fn join_tables(&mut self, mut joining: Joining<'_>) -> Result<Joined, SqlError> {
        if joining.keeps == [false, true] || !joining.keeps[0] && joining.right_key().is_none() {
            joining = joining.swapped();
        }
        let Some(form) = joining.use_right_key() else {
            let message = "a row could match many rows of the other table";
            let help = "write ON with the _key or the whole GROUP BY of the joined table; or finalize the upgrade, and \
                create or REBUILD the pipeline";
            return Err(SqlError::new(joining.span, message, help));
        };
        let [left, right] = joining.keys(self, Some(form))?;
        let own = joining.sides[0].rows.table.clone().expect("it is a table");
        let is_full = joining.keeps[1];
        if left == own && form == KeyForm::Typed && !is_full {
            // Both tables can have a group whose key is NULL, and these do not match.
            joining.others.extend(joining.equalities.iter().map(|equality| equality.condition));
        }
        let conditions = joining.conditions(self, joining.pushable())?;
        if is_full && (left != own || !conditions.is_empty()) {
            let help = "compare only the keys of two topics or two GROUP BY, or write LEFT JOIN";
            return Err(SqlError::new(joining.span, "this FULL JOIN is not possible", help));
        }
        let method = if left == own { JoinMethod::ByKey } else { JoinMethod::Foreign(left.slots) };
        let keys = [own.clone(), right];
        if matches!(method, JoinMethod::ByKey) {
            joining.align(&keys);
        }
        let sides: Vec<_> = own.slots.iter().zip(&keys[1].slots).map(|it| [*it.0, *it.1]).collect();
        let mut joined = self.finish_join(joining, method, (keys, conditions), "");
        if is_full {
            // Either side can be NULL, so no column has the key.
            let slots: Vec<_> = own.slots.iter().map(|_| self.column("_key")).collect();
            for (slot, sides) in slots.iter().zip(sides) {
                self.columns[*slot].flows = Some(sides.iter().map(|it| self.flows(*it)).collect());
                self.columns[*slot].key_of = sides.map(|it| vec![it]).into();
            }
            joined.rows.table = Some(Key { slots, ..own });
            joined.rows.placed = None;
        }
        Ok(joined)
    }
}
