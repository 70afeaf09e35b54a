//! The `DISTINCT` aggregates whose operator stores their values, and adds each new one to its group.
//!
//! ```text
//! key     the index of the aggregate u16 | the value's packed key
//! value   the index of the aggregate u16 | the packed value
//! ```

use std::sync::Arc;

use vltava_streams::{Distinct, DistinctValues, fail_record};

use super::{Aggregates, State, find_part};
use crate::expr::Aggregate;
use crate::lower::bytes::{damaged, length_of};
use crate::lower::{Lowering, checked};
use crate::plan::hash;
use crate::plan::tree::Store;
use crate::value::encoding::{read_value, write_packed_key, write_value};
use crate::value::{Failure, Value};

impl Lowering<'_> {
    /// Adds the store for the values of a group, if it needs one. `texts` are those of its aggregates.
    pub(super) fn distinct_values(
        &mut self,
        group: &Store,
        aggregates: &Arc<Aggregates>,
        texts: &[String],
    ) -> Option<Distinct> {
        let stored = aggregates.calls.iter().zip(texts).filter(|(call, _)| call.has_rows);
        let text = stored.map(|(_, text)| text.clone()).reduce(|all, text| all + ", " + &text)?;
        // The changelog repeats the name for each row.
        let name = format!("distinct-{:08x}", hash(&group.name));
        let store = self.own_store(&name, format!("values of {text} in {}", group.shape));
        let store = Store { filters: group.filters.clone(), ..store };
        Some(Distinct::new(&store.name, &self.keep(&store, &[]), aggregates.clone()))
    }
}

impl DistinctValues for Aggregates {
    fn of_record(&self, record: &[u8], each: &mut dyn FnMut(&[u8], &[u8])) {
        checked(|arena| {
            let (_, inputs) = self.inputs(Some(record), arena)?;
            let (mut key, mut value) = (arena.buffer(), arena.buffer());
            let stored = self.calls.iter().zip(inputs).filter(|(call, _)| call.has_rows);
            for (index, (call, input)) in (0_u16..).zip(stored).filter(|(_, it)| !it.1.is_null()) {
                for bytes in [&mut key, &mut value] {
                    bytes.clear();
                    bytes.extend_from_slice(&index.to_be_bytes());
                }
                write_packed_key(&[*input], arena, &mut key)?;
                // A count needs only to know that there is a value.
                let is_counted = call.function == Aggregate::Count;
                write_value(if is_counted { Value::Bool(true) } else { *input }, &mut value);
                each(&key, &value);
            }
            Ok(())
        });
    }

    fn add(&self, state: &mut Vec<u8>, value: &[u8]) {
        // Not in an arena, which would limit the work of a merge.
        if let Err(failure) = self.add_value(state, value) {
            fail_record(failure);
        }
    }

    fn keeps_later(&self, earlier: &[u8], later: &[u8]) -> bool {
        let states = State::new(Some(earlier)).ok().zip(State::new(Some(later)).ok());
        states.is_some_and(|(earlier, later)| keeps_later(&earlier, &later))
    }
}

/// See [`DistinctValues::keeps_later`].
pub(super) fn keeps_later(earlier: &State<'_>, later: &State<'_>) -> bool {
    later.rows > earlier.rows
}

impl Aggregates {
    fn add_value(&self, state: &mut Vec<u8>, value: &[u8]) -> Result<(), Failure> {
        let (index, mut value) = value.split_first_chunk().ok_or_else(damaged)?;
        let mut stored = self.calls.iter().filter(|call| call.has_rows);
        let call = stored.nth(u16::from_be_bytes(*index).into()).ok_or_else(damaged)?;
        let value = read_value(&mut value).ok_or_else(damaged)?;
        // The part is missing only if the record has failed already.
        let Some([part, rest]) = find_part(State::new(Some(state))?.all, call.id)? else {
            return Ok(());
        };
        let mut new = Vec::new();
        call.function.update(part, Value::Null, value, self.rounds, &mut new)?;
        let length = length_of(Some(&new));
        let end = state.len() - rest.len();
        let start = end - part.len() - length.len();
        state.splice(start..end, length.into_iter().chain(new));
        Ok(())
    }
}
