//! `GROUP BY`, with `ROLLUP`, `CUBE` and `GROUPING SETS`.

use sqlparser::tokenizer::Token;

use super::cursor::{Cursor, Parsed};
use super::dialect::{Level, level};
use crate::ast::Expr;
use crate::error::{Span, SqlError, SqlState};

/// The most sets of one `GROUP BY`. Each row is added to a group in each of them.
const SETS_MAX: usize = 64;

/// Indexes of keys.
type Set = Vec<usize>;

/// Some keys, and sets of them.
#[derive(Default)]
struct Grouping {
    keys: Vec<Expr>,
    sets: Vec<Set>,
}

impl Grouping {
    /// Takes the keys of another one, and returns its sets with their new indexes.
    fn adopt(&mut self, Self { keys, mut sets }: Self) -> Vec<Set> {
        sets.iter_mut().flatten().for_each(|index| *index += self.keys.len());
        self.keys.extend(keys);
        sets
    }

    /// Combines each of its sets with each of these.
    fn multiply(&mut self, others: &[Set], span: Span) -> Parsed<()> {
        check_count(self.sets.len() * others.len(), span)?;
        if let [only] = others {
            self.sets.iter_mut().for_each(|set| set.extend(only));
        } else {
            let pairs = self.sets.iter().flat_map(|set| others.iter().map(move |it| [set, it]));
            self.sets = pairs.map(|pair| pair.into_iter().flatten().copied().collect()).collect();
        }
        Ok(())
    }
}

impl Cursor<'_> {
    /// Parses the clause, if it comes next. Returns its keys, and their sets unless it is a plain list.
    pub(super) fn group_by(&mut self) -> Parsed<(Vec<Expr>, Vec<Set>)> {
        let span = self.span();
        let mut all = Grouping { keys: Vec::new(), sets: vec![Vec::new()] };
        let mut is_plain = true;
        self.reject_lacking(&["GROUP BY"])?;
        for element in self.list_after("GROUP BY", Self::grouping)? {
            is_plain &= element.sets == [[0]];
            let sets = all.adopt(element);
            all.multiply(&sets, span)?;
        }
        Ok((all.keys, if is_plain { Vec::new() } else { all.sets }))
    }

    fn grouping(&mut self) -> Parsed<Grouping> {
        let span = self.span();
        let Some(word) =
            ["ROLLUP (", "CUBE (", "GROUPING SETS ("].into_iter().find(|it| self.eat(it))
        else {
            return self.grouping_set();
        };
        self.dialect.note_third(span);
        let mut all = Grouping::default();
        let parts = match word {
            "GROUPING SETS (" => self.nested(|this| this.list(Self::grouping))?,
            _ => self.list(Self::grouping_set)?,
        };
        self.expect(")")?;
        let parts: Vec<_> = parts.into_iter().flat_map(|part| all.adopt(part)).collect();
        check_count(parts.len(), span)?;
        match word {
            "ROLLUP (" => {
                all.sets = (0..=parts.len()).rev().map(|it| parts[..it].concat()).collect();
            }
            "CUBE (" => {
                all.sets = vec![Vec::new()];
                parts.into_iter().try_for_each(|part| all.multiply(&[part, Vec::new()], span))?;
            }
            _ => all.sets = parts,
        }
        Ok(all)
    }

    /// Parses one key, or any number of them in parentheses.
    fn grouping_set(&mut self) -> Parsed<Grouping> {
        let span = self.span();
        let keys = if self.eat("( )") {
            Vec::new()
        } else if self.sees_keys() && self.eat("(") {
            let keys = self.list(Self::expr)?;
            self.expect(")")?;
            keys
        } else {
            vec![self.expr()?]
        };
        if keys.len() != 1 {
            self.dialect.note_third(span);
        }
        Ok(Grouping { sets: vec![(0..keys.len()).collect()], keys })
    }

    /// Whether a list in parentheses comes next that is not an operand.
    fn sees_keys(&self) -> bool {
        if !self.sees("(") || self.sees_subquery(0) {
            return false;
        }
        let (mut at, mut depth, mut has_comma) = (1, 1, false);
        while depth > 0 {
            match self.peek(at) {
                Token::LParen | Token::LBracket => depth += 1,
                Token::RParen | Token::RBracket => depth -= 1,
                Token::Comma => has_comma |= depth == 1,
                Token::EOF => return false,
                _ => {}
            }
            at += 1;
        }
        has_comma && level(self.peek(at), self.peek(at + 1)) == Level::None
    }
}

fn check_count(sets: usize, span: Span) -> Parsed<()> {
    if sets <= SETS_MAX {
        return Ok(());
    }
    let message = format!("there are more than {SETS_MAX} grouping sets");
    Err(SqlError::new(span, message, "list only the sets that you need")
        .with_state(SqlState::ProgramLimitExceeded))
}
