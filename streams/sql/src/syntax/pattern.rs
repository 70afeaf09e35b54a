//! `MATCH_RECOGNIZE`, as in ISO/IEC 9075-2:2016, section 7.7.

use super::cursor::{Cursor, Parsed};
use crate::ast::{AfterMatch, MatchRecognize, Pattern, Relation};
use crate::error::SqlError;

impl Cursor<'_> {
    /// Parses what follows the word `MATCH_RECOGNIZE`.
    pub(super) fn match_recognize(&mut self, input: Relation) -> Parsed<Box<MatchRecognize>> {
        self.expect("(")?;
        let partition_by = self.list_after("PARTITION BY", Self::expr)?;
        let order_by = self.list_after("ORDER BY", Self::order_by)?;
        let measures = self.list_after("MEASURES", |this| {
            let measure = this.expr()?;
            Ok((measure, this.alias()?.ok_or_else(|| this.unexpected("AS and the column's name"))?))
        })?;
        self.eat("ONE ROW PER MATCH");
        let after_match = self.after_match()?;
        self.expect("PATTERN (")?;
        let pattern = self.nested(Self::alternatives)?;
        self.expect(")")?;
        let define = self.list_after("DEFINE", |this| {
            let name = this.name()?;
            this.expect("AS")?;
            Ok((name, this.expr()?))
        })?;
        self.expect(")")?;
        Ok(Box::new(MatchRecognize {
            input,
            partition_by,
            order_by,
            measures,
            after_match,
            pattern,
            define,
        }))
    }

    fn after_match(&mut self) -> Parsed<AfterMatch> {
        if !self.eat("AFTER MATCH SKIP") || self.eat("PAST LAST ROW") {
            Ok(AfterMatch::PastLastRow)
        } else if self.eat("TO NEXT ROW") {
            Ok(AfterMatch::ToNextRow)
        } else if self.eat("TO FIRST") {
            self.name().map(AfterMatch::ToFirst)
        } else if self.eat("TO LAST") || self.eat("TO") {
            self.name().map(AfterMatch::ToLast)
        } else {
            Err(self.unexpected("PAST LAST ROW, TO NEXT ROW, TO FIRST a or TO LAST a"))
        }
    }

    fn alternatives(&mut self) -> Parsed<Pattern> {
        let mut all = vec![self.sequence()?];
        while self.eat("|") {
            all.push(self.sequence()?);
        }
        Ok(if all.len() == 1 { all.remove(0) } else { Pattern::Alternatives(all) })
    }

    fn sequence(&mut self) -> Parsed<Pattern> {
        let mut all = vec![self.repeated()?];
        while !self.sees(")") && !self.sees("|") {
            all.push(self.repeated()?);
        }
        Ok(if all.len() == 1 { all.remove(0) } else { Pattern::Sequence(all) })
    }

    fn repeated(&mut self) -> Parsed<Pattern> {
        let pattern = self.pattern_part()?;
        let span = self.span();
        let Some((min, max)) = self.quantifier()? else { return Ok(pattern) };
        if max.is_some_and(|max| max < min.max(1)) {
            return Err(SqlError::new(span, "this repeats nothing", "write a{3}, a{2,5} or a{2,}"));
        }
        if self.sees("?") {
            let help = "leave the ? out, and exclude the next step in this step's condition";
            return Err(SqlError::new(self.span(), "there is no reluctant quantifier", help));
        }
        Ok(Pattern::Repeat { pattern: Box::new(pattern), min, max })
    }

    fn pattern_part(&mut self) -> Parsed<Pattern> {
        let pattern = if self.eat("PERMUTE (") {
            Pattern::Permute(self.list(Self::name)?)
        } else if self.eat("(") {
            self.nested(Self::alternatives)?
        } else {
            return self.name().map(Pattern::Symbol);
        };
        self.expect(")")?;
        Ok(pattern)
    }

    /// The least and the most repetitions.
    fn quantifier(&mut self) -> Parsed<Option<(u32, Option<u32>)>> {
        for (symbol, times) in [("*", (0, None)), ("+", (1, None)), ("?", (0, Some(1)))] {
            if self.eat(symbol) {
                return Ok(Some(times));
            }
        }
        if !self.eat("{") {
            return Ok(None);
        }
        let min = if self.sees(",") { 0 } else { self.number()? };
        let max = if self.eat(",") {
            (!self.sees("}")).then(|| self.number()).transpose()?
        } else {
            Some(min)
        };
        self.expect("}")?;
        Ok(Some((min, max)))
    }
}
