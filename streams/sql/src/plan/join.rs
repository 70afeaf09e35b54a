//! Joins. What the two sides are decides the method:
//!
//! ```text
//! stream, table     each record looks up the rows with its key
//! stream, stream    records with equal keys that are close in time
//! table, table      in dialect 1, a table by the key of one of them; otherwise see `table_join`
//! ```

mod first_dialect;

use std::borrow::Cow;
use std::ops::Range;
use std::time::Duration;

use vltava_streams::within;

use super::correlation::needs_equality;
use super::from::Joined;
use super::options::{duration, show};
use super::scope::{Names, conjuncts};
use super::tree::weighted::{TableJoin, TableJoinKind};
use super::tree::{
    Join, JoinMethod, Key, KeyForm, Keyed, Node, Op, Reading, Slot, Source, WindowKind,
};
use super::{Binder, Placed, Relation, Rows};
use crate::ast::{self, BinaryOperator, Expr, ExprKind, JoinKind};
use crate::error::{Span, SqlError, SqlState};
use crate::expr::Program;
use crate::value::Value;

pub(super) const WRITE_TABLE: &str =
    "write the table with a pipeline, and join with TABLE(its topic)";

/// A join while it is bound. Pairs are indexed by side: 0 is left, 1 is right.
struct Joining<'e> {
    sides: [Joined; 2],
    /// Whether the rows of a side are kept without a match.
    keeps: [bool; 2],
    /// The topics of each side, as indexes of the binder's.
    reads: [Range<usize>; 2],
    /// The relations of both sides, as they were written.
    relations: Vec<Relation>,
    /// The slot of `_time` without a relation.
    time: Slot,
    equalities: Vec<Equality<'e>>,
    others: Vec<&'e Expr>,
    span: Span,
}

/// A condition `a = b`, with one operand from each side.
#[derive(Clone, Copy)]
struct Equality<'e> {
    condition: &'e Expr,
    operands: [&'e Expr; 2],
    /// The slots of the operands that are plain columns.
    slots: [Option<Slot>; 2],
}

/// What conditions say about the right time less the left one, in microseconds.
#[derive(Clone)]
struct Distance<'e> {
    times: [&'e Expr; 2],
    identities: [String; 2],
    least: Option<i64>,
    most: Option<i64>,
    /// Whether the operands are known to be times.
    is_time: bool,
    /// Whether the join compares microseconds. Timestamps have none, and dialect 1 ignores them.
    has_micros: bool,
}

impl Binder<'_> {
    /// `reads` has the topics of each side, as indexes of the binder's.
    pub(super) fn join(
        &mut self,
        sides: [Joined; 2],
        join: &ast::Join,
        on: Option<&Expr>,
        reads: [Range<usize>; 2],
    ) -> Result<Joined, SqlError> {
        let [left, right] = sides.map(|side| Joined { rows: self.upserts(side.rows), ..side });
        let span = join.relation.span;
        let is = |kind| [kind, JoinKind::Full].contains(&join.kind);
        let relations = [&left.relations[..], &right.relations[..]].concat();
        let mut conditions = Vec::new();
        for condition in on.into_iter().flat_map(conjuncts) {
            // Only the operands of an equality are computed apart.
            let is_equality =
                matches!(condition.kind, ExprKind::Binary(_, BinaryOperator::Equal, _));
            let mut names = Names::new(self, &relations, left.rows.time);
            conditions.push(if is_equality {
                names.with_casts(condition)?
            } else {
                Cow::Borrowed(condition)
            });
        }
        let mut joining = Joining {
            relations,
            time: left.rows.time,
            sides: [left, right],
            keeps: [is(JoinKind::Left), is(JoinKind::Right)],
            reads,
            equalities: Vec::new(),
            others: Vec::new(),
            span,
        };
        for condition in &conditions {
            joining.add(self, condition)?;
        }
        match joining.sides.each_ref().map(|side| side.rows.table.is_some()) {
            [false, true] => self.lookup(joining),
            [true, false] => self.lookup(joining.swapped()),
            [true, true] => self.join_tables(joining),
            [false, false] if joining.keeps == [false, true] => self.interval(joining.swapped()),
            [false, false] => self.interval(joining),
        }
    }

    fn lookup(&mut self, mut joining: Joining<'_>) -> Result<Joined, SqlError> {
        if joining.keeps[1] {
            let message =
                "a join with a stream cannot keep the rows of the table that have no match";
            return Err(SqlError::new(joining.span, message, "write stream LEFT JOIN TABLE(…)"));
        }
        let form = joining.use_right_key();
        let keys = joining.keys(self, form)?;
        // The table keeps all its rows, so that its state does not depend on the conditions.
        let conditions = joining.conditions(self, [!joining.keeps[0], false])?;
        self.finish_lookup(joining, keys, conditions)
    }

    /// Lets each record of a stream look up a subquery: its only row, or with a mark whether it has any.
    pub(super) fn look_up_subquery(
        &mut self,
        [mut stream, mut table]: [Rows; 2],
        kind: TableJoinKind,
        on: Vec<Program>,
        (reads, span): (Range<usize>, Span),
    ) -> Result<Rows, SqlError> {
        if let Some(read) = self.reads[reads.clone()].iter().find(|read| !read.is_table) {
            let message = "the subquery of a stream can read only tables";
            let help =
                format!("join the two streams within an interval; {}", self.instead_of_streams());
            return Err(
                SqlError::new(read.span, message, help).with_state(SqlState::FeatureNotSupported)
            );
        }
        let is_streamed = |topic: &str| {
            stream.node.all().iter().any(|node| {
                let Source::Scan { topic: own, reading, .. } = &*node.source else { return false };
                own == topic && matches!(reading, Reading::Records | Reading::Changes)
            })
        };
        if let Some(read) = self.reads[reads.clone()].iter().find(|read| is_streamed(&read.topic)) {
            let message = "the subquery of a stream cannot read the topic of that stream";
            return Err(SqlError::new(read.span, message, "read it as a table in both places"));
        }
        let TableJoin { inputs, keys, matches_null, conditions, .. } =
            self.unnamed_join([stream.node, table.node], kind, on);
        [stream.node, table.node] = inputs;
        let inner = table.node.slots(&self.columns);
        if matches_null.contains(&true)
            || conditions.iter().flat_map(Program::slots).any(|it| inner.contains(&it))
        {
            return Err(needs_equality(span));
        }
        let mut ops = Vec::new();
        if let TableJoinKind::Mark(mark) = kind {
            table = self.table_group(table, keys[1].slots.clone(), &[], span).0;
            let [yes, no] = [true, false].map(|it| Program::constant(Value::Bool(it)));
            let found = self.compute(&mut table.node, "row", yes);
            ops.push(Op::Let(mark, Program::first_of(&[Program::slot(found), no])));
        }
        let table = self.upserts(Rows { table: Some(keys[1].clone()), ..table });
        let joining = Joining {
            time: stream.time,
            sides: [stream, table].map(|rows| Joined { rows, relations: Vec::new(), window: None }),
            keeps: [true, false],
            reads: [0..0, reads],
            relations: Vec::new(),
            equalities: Vec::new(),
            others: Vec::new(),
            span,
        };
        let conditions = conditions.into_iter().map(|it| (it, "a subquery".to_owned())).collect();
        let mut rows = self.finish_lookup(joining, keys, conditions)?.rows;
        rows.node.ops.extend(ops);
        Ok(rows)
    }

    fn finish_lookup(
        &mut self,
        mut joining: Joining<'_>,
        keys: [Key; 2],
        conditions: Vec<(Program, String)>,
    ) -> Result<Joined, SqlError> {
        let [stream, mut table] = joining.sides;
        if self.needs_weights(&table.rows) && table.rows.key() != keys[1].slots {
            // Its rows get other keys, so a row that is in two partitions would match twice.
            let rows = self.weighted(table.rows);
            table.rows = self.upserts(rows);
        }
        if let Source::Upserts(upserts) = &mut *table.rows.node.source {
            // These steps compute the keys. A row can fail alone only while it has a weight.
            upserts.input.ops.append(&mut table.rows.node.ops);
        }
        joining.sides = [stream, table];
        if direct(&joining.sides[0].rows, &keys[0]) != direct(&joining.sides[1].rows, &keys[1]) {
            distrust(&mut joining.sides[0].rows);
        }
        let table = &joining.sides[1].rows;
        // Timestamps give an order only between the records of two topics that are read as they are.
        let is_read_first = table.is_read_first
            || direct(table, &keys[1]).is_none()
            || table.has_state
            || self.is_timed
            || self.now.is_some();
        if self.ends {
            if table.node.waits() {
                let message =
                    "this table is complete only at the end of the query, too late for the join";
                return Err(SqlError::new(joining.span, message, WRITE_TABLE));
            }
            let streams = self.reads[joining.reads[0].clone()].iter();
            self.looking_up.extend(streams.filter(|read| !read.is_read_first).cloned());
        }
        for read in &mut self.reads[joining.reads[1].clone()] {
            read.is_read_first |= is_read_first && read.is_table || self.ends;
        }
        let time = joining.sides[0].rows.time;
        let window = joining.sides[0].rows.window.clone();
        let method = JoinMethod::Lookup { is_read_first };
        let joined = self.finish_join(joining, method, (keys, conditions), "");
        Ok(Joined { rows: Rows { time, window, ..joined.rows }, ..joined })
    }

    fn interval(&mut self, mut joining: Joining<'_>) -> Result<Joined, SqlError> {
        joining.sides[0].check_no_window(joining.span)?;
        let window = joining.sides[0].rows.window.clone().filter(|_| joining.has_equal_windows());
        let mut least = 0;
        let mut most = 0;
        let mut micros = None;
        if window.is_none() {
            let distance = joining.take_distance(self)?;
            (least, most) = (distance.least.unwrap_or(0), distance.most.unwrap_or(0));
            let timestamps = joining.sides.each_ref().map(|side| side.rows.time);
            let [left, right] = joining.sides;
            let left = self.timed(left, distance.times[0])?;
            joining.sides = [left, self.timed(right, distance.times[1])?];
            let times = [0, 1].map(|side| {
                let Rows { node, time, .. } = &joining.sides[side].rows;
                node.event_time().filter(|_| *time != timestamps[side]).unwrap_or(*time)
            });
            micros = distance.has_micros.then_some(([least, most], times));
        }
        let keys = joining.keys(self, None)?;
        let conditions = joining.conditions(self, joining.pushable())?;
        if joining.keeps[0] && !conditions.is_empty() {
            let message = "an outer join of two streams can only compare keys and times";
            let help = "write equalities, and an interval that includes both times being equal";
            return Err(SqlError::new(joining.span, message, help));
        }
        joining.align(&keys);
        let [before, after] = [-least, most].map(|limit| {
            let limit = limit.max(0).unsigned_abs();
            Duration::from_millis(if micros.is_some() {
                limit.div_ceil(1000)
            } else {
                limit / 1000
            })
        });
        let method = JoinMethod::Interval(within(after).before(before), before + after);
        let mut text = format!(" from -{} to {}", show(before), show(after));
        text.extend(micros.map(|_| format!(" ({least} to {most} microseconds)")));
        let mut joined = self.finish_join(joining, method, (keys, conditions), &text);
        if let Source::Join(join) = &mut *joined.rows.node.source {
            join.micros = micros;
        }
        Ok(Joined { rows: Rows { window, ..joined.rows }, ..joined })
    }

    fn finish_join(
        &mut self,
        joining: Joining<'_>,
        method: JoinMethod,
        ([left_key, right_key], conditions): ([Key; 2], Vec<(Program, String)>),
        interval: &str,
    ) -> Joined {
        let Joining { sides: [left, right], keeps, relations, span, .. } = joining;
        let left_slots = match &method {
            JoinMethod::Foreign(reference) => reference,
            _ => &left_key.slots,
        };
        let (left_text, right_text) = (self.texts(left_slots), self.texts(&right_key.slots));
        let kind =
            ["JOIN", "LEFT JOIN", "FULL JOIN"][usize::from(keeps[0]) + usize::from(keeps[1])];
        let (from, to) = (&left.rows.origin, &right.rows.origin);
        let origin = format!("{from} {kind} {to} ON {left_text} = {right_text}{interval}");
        let store = if matches!(method, JoinMethod::Lookup { .. }) {
            self.store(&format!("table {right_text}"), format!("{to} by {right_text}"), &right.rows)
        } else {
            let mut store =
                self.store(&format!("join {left_text} {right_text}"), origin.clone(), &left.rows);
            store.filters.extend(right.rows.filters.iter().cloned());
            store
        };
        let (conditions, texts): (Vec<_>, Vec<_>) = conditions.into_iter().unzip();
        let filters = [left.rows.filters.clone(), right.rows.filters.clone()].concat();
        let table = method.gives_table().then(|| left_key.clone());
        let (left_input, right_input, placed) = if matches!(method, JoinMethod::Foreign(_)) {
            // The operator has its own repartition topics.
            let input = |rows: Rows, key| Keyed {
                node: rows.node,
                key,
                repartition: None,
                placed_by: None,
                rows: None,
            };
            let placed = Placed { key: left_key.clone(), partitions: None };
            (input(left.rows, left_key), input(right.rows, right_key), placed)
        } else {
            let (left, placed) = self.keyed(left.rows, left_key);
            let (right, Placed { partitions, .. }) = self.keyed(right.rows, right_key);
            (left, right, Placed { partitions: placed.partitions.or(partitions), ..placed })
        };
        // A record of a stream whose key has a NULL gets no key, and can be in any partition.
        let is_placed =
            !keeps[0] || !matches!(method, JoinMethod::Lookup { .. } | JoinMethod::Interval(..));
        let [keeps_left, keeps_right] = keeps;
        let left_window = left.window;
        let left = left_input;
        let right = right_input;
        let join =
            Join { method, left, right, keeps_left, keeps_right, micros: None, conditions, store };
        let rows = self.after(Node::new(Source::Join(join), span), &origin, filters);
        let mut rows = Rows { table, placed: is_placed.then_some(placed), ..rows };
        for text in texts {
            rows.note_condition(text);
        }
        Joined { rows, relations, window: left_window }
    }
}

impl<'e> Joining<'e> {
    fn names<'s, 'a>(&'s self, binder: &'s mut Binder<'a>) -> Names<'s, 'a> {
        let window = self.sides[0].window.as_ref();
        Names { window, ..Names::new(binder, &self.relations, self.time) }
    }

    fn swapped(mut self) -> Self {
        self.sides.reverse();
        self.keeps.reverse();
        self.reads.reverse();
        for equality in &mut self.equalities {
            equality.operands.reverse();
            equality.slots.reverse();
        }
        self
    }

    /// The side whose columns a program reads, if it reads only one.
    fn side_of(&self, binder: &Binder<'_>, program: &Program) -> Option<usize> {
        program.slots().next()?;
        let read = program.slots().collect();
        self.sides.iter().position(|side| side.rows.node.has_slots(&read, &binder.columns))
    }

    /// Two expressions by side, if each is of another one, and whether that has swapped them.
    fn opposite(
        &self,
        binder: &mut Binder<'_>,
        operands: [&'e Expr; 2],
    ) -> Result<Option<(Equality<'e>, bool)>, SqlError> {
        let mut names = self.names(binder);
        let programs = [names.program(operands[0])?.0, names.program(operands[1])?.0];
        let slots = programs.each_ref().map(Program::as_slot);
        let mut pair = Equality { condition: operands[0], operands, slots };
        Ok(match programs.each_ref().map(|program| self.side_of(binder, program)) {
            [Some(0), Some(1)] => Some((pair, false)),
            [Some(1), Some(0)] => {
                pair.operands.reverse();
                pair.slots.reverse();
                Some((pair, true))
            }
            _ => None,
        })
    }

    fn add(&mut self, binder: &mut Binder<'_>, condition: &'e Expr) -> Result<(), SqlError> {
        if let ExprKind::Binary(one, BinaryOperator::Equal, other) = &condition.kind
            && let Some((pair, _)) = self.opposite(binder, [one, other])?
        {
            self.equalities.push(Equality { condition, ..pair });
        } else {
            self.others.push(condition);
        }
        Ok(())
    }

    /// The indexes of the equalities that give the key of the right table, if they give all of it.
    fn right_key(&self) -> Option<Vec<usize>> {
        let key = self.sides[1].rows.table.as_ref()?;
        let find = |slot: &Slot| self.equalities.iter().position(|it| it.slots[1] == Some(*slot));
        key.slots.iter().map(find).collect()
    }

    /// If the equalities give the key of the right table: makes the others plain conditions, and returns the
    /// form of that key.
    fn use_right_key(&mut self) -> Option<KeyForm> {
        let used = self.right_key()?;
        let all = std::mem::take(&mut self.equalities);
        let unused = all.iter().enumerate().filter(|(at, _)| !used.contains(at));
        self.others.extend(unused.map(|(_, equality)| equality.condition));
        self.equalities = used.into_iter().map(|at| all[at]).collect();
        self.sides[1].rows.table.as_ref().map(|key| key.form)
    }

    /// Computes the operands of the equalities on their sides. `form` is that of the right table's own key.
    fn keys(
        &mut self,
        binder: &mut Binder<'_>,
        form: Option<KeyForm>,
    ) -> Result<[Key; 2], SqlError> {
        if self.equalities.is_empty() && form.is_none() {
            let message = "a join needs a column of one side that equals one of the other";
            return Err(SqlError::new(self.span, message, "write JOIN … ON a.id = b.id")
                .with_state(SqlState::FeatureNotSupported));
        }
        let mut slots = [Vec::new(), Vec::new()];
        for equality in &self.equalities {
            for (side, operand) in equality.operands.into_iter().enumerate() {
                let (program, text) = self.names(binder).program(operand)?;
                slots[side].push(binder.assign(
                    program,
                    &text,
                    &mut self.sides[side].rows.node.ops,
                ));
            }
        }
        let is_key = |slots: &Vec<Slot>| self.relations.iter().any(|it| *slots == [it.key]);
        let own = if slots.iter().any(is_key) { KeyForm::Topic } else { KeyForm::Typed };
        let form = form.unwrap_or(own);
        let [left, right] = &mut slots;
        if binder.rules.unifies_times && form == KeyForm::Typed {
            for (left, right) in left.iter_mut().zip(right) {
                let pair = [*left, *right];
                let [one, other] = pair.map(|slot| &binder.columns[slot].ty);
                let kind = binder.time_kind(pair[0]).max(binder.time_kind(pair[1]));
                let kind = kind.filter(|_| one.is_none() || one != other);
                [*left, *right] = [0, 1].map(|side| {
                    let meets_key = binder.is_topic_key(pair[1 - side]);
                    binder.join_key(pair[side], meets_key, kind, &mut self.sides[side].rows.node)
                });
            }
        }
        Ok(slots.map(|slots| Key { slots, form }))
    }

    /// The sides whose rows can be dropped before the join.
    fn pushable(&self) -> [bool; 2] {
        self.keeps.map(|keeps| !keeps)
    }

    /// Moves the other conditions to these sides if they can, and returns the rest.
    fn conditions(
        &mut self,
        binder: &mut Binder<'_>,
        is_pushable: [bool; 2],
    ) -> Result<Vec<(Program, String)>, SqlError> {
        let mut rest = Vec::new();
        binder.charge_conditions(self.span, self.others.len())?;
        for condition in std::mem::take(&mut self.others) {
            let (program, text) = self.names(binder).program(condition)?;
            match self.side_of(binder, &program).filter(|side| is_pushable[*side]) {
                Some(side) => self.sides[side].rows.filter(program, text, &binder.columns),
                None if condition.kind == ExprKind::Bool(true) => {}
                None => rest.push((program, text)),
            }
        }
        Ok(rest)
    }

    /// Two topics are joined as they are only if they have the same number of partitions. Otherwise both are
    /// repartitioned, because their producers may have another partitioner than the pipeline.
    fn align(&mut self, keys: &[Key; 2]) {
        if direct(&self.sides[0].rows, &keys[0]) != direct(&self.sides[1].rows, &keys[1]) {
            self.sides.iter_mut().for_each(|side| distrust(&mut side.rows));
        }
    }

    /// Whether both sides are results of windows, and only those with the same end match. They have the same
    /// timestamp.
    fn has_equal_windows(&self) -> bool {
        let [Some(left), Some(right)] = self.sides.each_ref().map(|it| it.rows.window.as_ref())
        else {
            return false;
        };
        let are_alike = left.text == right.text && !matches!(left.kind, WindowKind::Session(_));
        self.equalities.iter().any(|Equality { slots, .. }| {
            *slots == [Some(left.end), Some(right.end)]
                || are_alike && *slots == [Some(left.start), Some(right.start)]
        })
    }

    /// Finds the conditions that limit how far apart the two times are, and removes those that the join
    /// itself applies.
    fn take_distance(&mut self, binder: &mut Binder<'_>) -> Result<Distance<'e>, SqlError> {
        let conditions = self.equalities.iter().map(|it| it.condition);
        let mut found = Vec::new();
        for condition in conditions.chain(self.others.iter().copied()) {
            let mut distances = Vec::new();
            for (one, operator, other) in comparisons(condition) {
                distances.push(self.distance(binder, one, operator, other)?);
            }
            found.push((condition, distances));
        }
        let all = || found.iter().flat_map(|(_, distances)| distances).flatten();
        let combined = all().map(|first| {
            let same = || all().filter(|other| other.identities == first.identities);
            let least = same().filter_map(|it| it.least).max();
            let most = same().filter_map(|it| it.most).min();
            Distance { least, most, is_time: same().any(|it| it.is_time), ..first.clone() }
        });
        let is_bounded = |it: &Distance<'_>| it.is_time && it.least.is_some() && it.most.is_some();
        let Some(distance) = { combined }.find(is_bounded) else {
            let message =
                "a join of two streams needs a limit in time, or it would keep all records";
            let limit = "add AND b._time BETWEEN a._time AND a._time + INTERVAL '10 minutes'";
            let help = format!("{limit}; {}", binder.instead_of_streams());
            return Err(SqlError::new(self.span, message, help));
        };
        // In milliseconds, the operator's interval always includes two equal times.
        let is_applied = |it: &Option<Distance<'_>>| {
            it.as_ref().is_some_and(|it| {
                it.identities == distance.identities
                    && (it.has_micros
                        || it.least.is_none_or(|least| least <= 0)
                            && it.most.is_none_or(|most| most >= 0))
            })
        };
        for (condition, distances) in &found {
            if !distances.is_empty() && distances.iter().all(is_applied) {
                self.others.retain(|other| !std::ptr::eq(*other, *condition));
                self.equalities.retain(|other| !std::ptr::eq(other.condition, *condition));
            }
        }
        Ok(distance)
    }

    /// What `one operator other` says about the distance, if it compares the two sides.
    fn distance(
        &self,
        binder: &mut Binder<'_>,
        one: &'e Expr,
        operator: BinaryOperator,
        other: &'e Expr,
    ) -> Result<Option<Distance<'e>>, SqlError> {
        let ((one, one_ms), (other, other_ms)) = (without_offset(one), without_offset(other));
        let Some((pair, is_swapped)) = self.opposite(binder, [one, other])? else {
            return Ok(None);
        };
        let limit = 1000 * (one_ms.unwrap_or(0) - other_ms.unwrap_or(0));
        // The limits of `other - one`.
        let (least, most) = match operator {
            BinaryOperator::Less => (Some(limit + 1), None),
            BinaryOperator::LessOrEqual => (Some(limit), None),
            BinaryOperator::Greater => (None, Some(limit - 1)),
            BinaryOperator::GreaterOrEqual => (None, Some(limit)),
            BinaryOperator::Equal => (Some(limit), Some(limit)),
            _ => return Ok(None),
        };
        let (least, most) =
            if is_swapped { (most.map(|it| -it), least.map(|it| -it)) } else { (least, most) };
        let are_timestamps = pair.slots == self.sides.each_ref().map(|side| Some(side.rows.time));
        let is_time = are_timestamps || one_ms.is_some() || other_ms.is_some();
        let identities = pair.operands.map(|time| self.names(binder).identify(time));
        let has_micros = binder.rules.compares_micros && !are_timestamps;
        Ok(Some(Distance { times: pair.operands, identities, least, most, is_time, has_micros }))
    }
}

/// The number of partitions of a user's topic, if rows are where its producers have put this key.
fn direct(rows: &Rows, key: &Key) -> Option<i32> {
    rows.placed.as_ref().filter(|placed| placed.key == *key)?.partitions
}

/// Forgets where rows are, unless the pipeline has put them there.
fn distrust(rows: &mut Rows) {
    rows.placed.take_if(|placed| placed.partitions.is_some());
}

/// The comparisons of which a condition consists.
fn comparisons(condition: &Expr) -> Vec<(&Expr, BinaryOperator, &Expr)> {
    match &condition.kind {
        ExprKind::Binary(one, operator, other) => vec![(one, *operator, other)],
        ExprKind::Between { value, low, high } => {
            vec![
                (low, BinaryOperator::LessOrEqual, value),
                (value, BinaryOperator::LessOrEqual, high),
            ]
        }
        _ => Vec::new(),
    }
}

/// A time without the constant interval that is added to it, and that interval in milliseconds.
fn without_offset(expr: &Expr) -> (&Expr, Option<i64>) {
    if let ExprKind::Binary(time, sign @ (BinaryOperator::Add | BinaryOperator::Subtract), offset) =
        &expr.kind
        && let Ok(offset) = duration(offset)
    {
        let millis = offset.as_millis() as i64;
        return (time, Some(if *sign == BinaryOperator::Add { millis } else { -millis }));
    }
    (expr, None)
}
