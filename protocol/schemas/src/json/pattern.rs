//! The regular expressions of `pattern` and `patternProperties`: those of ECMA-262, and the common
//! additions of Java, in which Confluent's registry checks them.
//!
//! Schemas use look-ahead and backreferences, which the automata of the `regex` crates lack. So this
//! matcher backtracks. Each step counts against the payload's budget, which ends the expressions
//! that would take exponential time. A program is linear in its text: repetitions have counters.

mod parse;

use self::parse::{Anchor, Expression, Look, Repeat, Set};
use crate::limits::{Budget, Exhausted};

/// Bounds the memory of one match.
const MAX_FRAMES: usize = 1 << 20;
/// What a byte of an expression takes from the budget of its schema.
const STEPS_PER_BYTE: usize = 16;
/// The value of a slot that has none.
const UNSET: usize = usize::MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PatternError {
    Invalid(&'static str),
    /// It may be valid, but has what this names.
    Unsupported(&'static str),
    Exhausted,
}

impl From<Exhausted> for PatternError {
    fn from(_: Exhausted) -> Self {
        Self::Exhausted
    }
}

#[derive(Debug)]
pub(super) struct Pattern {
    pub(super) text: String,
    program: Result<Program, PatternError>,
}

impl Pattern {
    /// An unsupported expression fails only when it is matched, so that its schema can be registered.
    pub(super) fn new(text: &str, budget: &mut Budget) -> Result<Self, PatternError> {
        budget.spend(text.len() * STEPS_PER_BYTE)?;
        let program = match parse::parse(text, budget) {
            Ok((expression, groups)) => {
                let mut program = Program { instructions: Vec::new(), groups, slots: 2 * groups };
                program.emit(expression, false);
                program.instructions.push(Instruction::Accept);
                Ok(program)
            }
            Err(error @ PatternError::Unsupported(_)) => Err(error),
            Err(error) => return Err(error),
        };
        Ok(Self { text: text.to_owned(), program })
    }

    /// Whether it matches anywhere in `text`.
    pub(super) fn is_match(
        &self,
        text: &str,
        memory: &mut Memory,
        budget: &mut Budget,
    ) -> Result<bool, PatternError> {
        let Program { instructions, slots, .. } = self.program.as_ref().map_err(|error| *error)?;
        budget.spend(slots / 8)?;
        memory.frames.clear();
        memory.slots.clear();
        memory.slots.resize(*slots, UNSET);
        let is_anchored = matches!(instructions[0], Instruction::Anchor(Anchor::Start));
        let mut matcher = Matcher { instructions, text, memory, budget };
        for start in 0..=if is_anchored { 0 } else { text.len() } {
            if text.is_char_boundary(start) && matcher.run(0, start, false)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

#[derive(Debug)]
struct Program {
    instructions: Vec<Instruction>,
    /// The groups whose text is kept: all if there is a backreference, else none.
    groups: usize,
    /// Two for each group: its ends. Two for each loop: its count, and where its last round began.
    slots: usize,
}

#[derive(Debug)]
enum Instruction {
    Character(Set),
    /// A greedy repetition of one character. It needs only one frame.
    Characters(Set, Repeat),
    Anchor(Anchor),
    /// Continues with the next instruction, and with this one if that fails.
    Fork(usize),
    Jump(usize),
    /// Stores the position in a slot.
    Save(usize),
    Backreference(usize),
    EnterLoop(usize),
    /// Decides between the `Round` that follows it, and `exit`.
    Loop {
        slot: usize,
        repeat: Repeat,
        exit: usize,
    },
    Round(usize),
    /// Runs the instructions that follow it, up to their `Accept`.
    Look {
        look: Look,
        exit: usize,
    },
    Accept,
}

impl Program {
    /// A look-behind reads `backward`.
    fn emit(&mut self, expression: Expression, backward: bool) {
        match expression {
            Expression::Character(set) => _ = self.push(Instruction::Character(set)),
            Expression::Anchor(anchor) => _ = self.push(Instruction::Anchor(anchor)),
            Expression::Backreference(group) => {
                _ = self.push(Instruction::Backreference(2 * group));
            }
            Expression::Sequence(mut parts) => {
                if backward {
                    parts.reverse();
                }
                for part in parts {
                    self.emit(part, backward);
                }
            }
            Expression::Choice(choices) => {
                let last = choices.len() - 1;
                let mut jumps = Vec::new();
                for (position, choice) in choices.into_iter().enumerate() {
                    let fork = (position < last).then(|| self.push(Instruction::Fork(0)));
                    self.emit(choice, backward);
                    if let Some(fork) = fork {
                        jumps.push(self.push(Instruction::Jump(0)));
                        self.point_here(fork);
                    }
                }
                for jump in jumps {
                    self.point_here(jump);
                }
            }
            Expression::Group(group, body) if group < self.groups => {
                self.push(Instruction::Save(2 * group + usize::from(backward)));
                self.emit(*body, backward);
                self.push(Instruction::Save(2 * group + usize::from(!backward)));
            }
            Expression::Group(_, body) => self.emit(*body, backward),
            Expression::Look(look, body) => {
                let start = self.push(Instruction::Look { look, exit: 0 });
                self.emit(*body, look.reads_backward(backward));
                self.push(Instruction::Accept);
                self.point_here(start);
            }
            Expression::Repeat(repeat, body) => match *body {
                Expression::Character(set) if repeat.is_greedy => {
                    self.push(Instruction::Characters(set, repeat));
                }
                body => {
                    let slot = self.slots;
                    self.slots += 2;
                    self.push(Instruction::EnterLoop(slot));
                    let start = self.push(Instruction::Loop { slot, repeat, exit: 0 });
                    self.push(Instruction::Round(slot));
                    self.emit(body, backward);
                    self.push(Instruction::Jump(start));
                    self.point_here(start);
                }
            },
        }
    }

    fn push(&mut self, instruction: Instruction) -> usize {
        self.instructions.push(instruction);
        self.instructions.len() - 1
    }

    /// Makes the instruction at `from` lead to the next one that is pushed.
    fn point_here(&mut self, from: usize) {
        let here = self.instructions.len();
        if let Instruction::Fork(to)
        | Instruction::Jump(to)
        | Instruction::Loop { exit: to, .. }
        | Instruction::Look { exit: to, .. } = &mut self.instructions[from]
        {
            *to = here;
        }
    }
}

/// Buffers that matches reuse.
#[derive(Default)]
pub(super) struct Memory {
    frames: Vec<Frame>,
    slots: Vec<usize>,
}

/// What to do when a match fails.
enum Frame {
    Retry {
        next: usize,
        at: usize,
    },
    /// Retry one character closer to `shortest`.
    Shorten {
        next: usize,
        at: usize,
        shortest: usize,
    },
    Restore {
        slot: usize,
        value: usize,
    },
}

struct Matcher<'a> {
    instructions: &'a [Instruction],
    text: &'a str,
    memory: &'a mut Memory,
    budget: &'a mut Budget,
}

/// The next instruction, and the position in the text.
type State = (usize, usize);

impl Matcher<'_> {
    /// Where the first match from `at` ends. Recurses once for each level of look-around.
    fn run(&mut self, next: usize, at: usize, backward: bool) -> Result<Option<usize>, Exhausted> {
        let floor = self.memory.frames.len();
        let mut state = Some((next, at));
        while let Some((next, at)) = state {
            self.budget.spend(1)?;
            if self.memory.frames.len() > MAX_FRAMES {
                return Err(Exhausted);
            } else if let Instruction::Accept = self.instructions[next] {
                self.memory.frames.truncate(floor);
                return Ok(Some(at));
            }
            state = self.step(next, at, backward)?.or_else(|| self.backtrack(floor, backward));
        }
        Ok(None)
    }

    fn step(&mut self, this: usize, at: usize, backward: bool) -> Result<Option<State>, Exhausted> {
        let next = this + 1;
        let end = match self.instructions[this] {
            Instruction::Character(ref set) => self.take(set, at, backward),
            Instruction::Characters(ref set, repeat) => {
                let (mut at, mut shortest, mut count) = (at, at, 0);
                while count < repeat.max
                    && let Some(after) = self.take(set, at, backward)
                {
                    (at, count) = (after, count + 1);
                    shortest = if count <= repeat.min { at } else { shortest };
                }
                self.budget.spend(count)?;
                if count > repeat.min {
                    self.memory.frames.push(Frame::Shorten { next, at, shortest });
                }
                (count >= repeat.min).then_some(at)
            }
            Instruction::Anchor(anchor) => anchor.holds(self.text, at).then_some(at),
            Instruction::Fork(other) => return Ok(Some(self.fork(next, other, at))),
            Instruction::Jump(to) => return Ok(Some((to, at))),
            Instruction::Save(slot) => {
                self.store(slot, at);
                Some(at)
            }
            Instruction::Backreference(slot) => {
                let slots = &self.memory.slots;
                let group = self.text.get(slots[slot]..slots[slot + 1]).unwrap_or_default();
                self.budget.spend(group.len() / 16)?;
                if backward {
                    self.text[..at].strip_suffix(group).map(str::len)
                } else {
                    self.text[at..].starts_with(group).then_some(at + group.len())
                }
            }
            Instruction::EnterLoop(slot) => {
                self.store(slot, 0);
                Some(at)
            }
            Instruction::Loop { slot, repeat, exit } => {
                let count = self.memory.slots[slot];
                let began = self.memory.slots[slot + 1];
                return Ok(match count {
                    _ if count < repeat.min => Some((next, at)),
                    // An optional round must not be empty.
                    _ if count > repeat.min && began == at => None,
                    _ if count == repeat.max => Some((exit, at)),
                    _ if repeat.is_greedy => Some(self.fork(next, exit, at)),
                    _ => Some(self.fork(exit, next, at)),
                });
            }
            Instruction::Round(slot) => {
                self.store(slot, self.memory.slots[slot] + 1);
                self.store(slot + 1, at);
                Some(at)
            }
            Instruction::Look { look, exit } => {
                let end = self.run(next, at, look.reads_backward(backward))?;
                return Ok(match look {
                    Look::Atomic => end.map(|end| (exit, end)),
                    Look::Ahead(wanted) | Look::Behind(wanted) => {
                        (end.is_some() == wanted).then_some((exit, at))
                    }
                });
            }
            Instruction::Accept => None,
        };
        Ok(end.map(|end| (next, end)))
    }

    fn backtrack(&mut self, floor: usize, backward: bool) -> Option<State> {
        while self.memory.frames.len() > floor {
            match self.memory.frames.pop()? {
                Frame::Retry { next, at } => return Some((next, at)),
                Frame::Shorten { next, at, shortest } => {
                    let (_, at) = self.character(at, !backward)?;
                    if at != shortest {
                        self.memory.frames.push(Frame::Shorten { next, at, shortest });
                    }
                    return Some((next, at));
                }
                Frame::Restore { slot, value } => self.memory.slots[slot] = value,
            }
        }
        None
    }

    fn fork(&mut self, first: usize, second: usize, at: usize) -> State {
        self.memory.frames.push(Frame::Retry { next: second, at });
        (first, at)
    }

    fn store(&mut self, slot: usize, value: usize) {
        let value = std::mem::replace(&mut self.memory.slots[slot], value);
        self.memory.frames.push(Frame::Restore { slot, value });
    }

    /// The position beyond the next character, if that is in `set`.
    fn take(&self, set: &Set, at: usize, backward: bool) -> Option<usize> {
        self.character(at, backward).filter(|(it, _)| set.contains(*it)).map(|(_, end)| end)
    }

    fn character(&self, at: usize, backward: bool) -> Option<(char, usize)> {
        if backward {
            self.text[..at].chars().next_back().map(|it| (it, at - it.len_utf8()))
        } else {
            self.text[at..].chars().next().map(|it| (it, at + it.len_utf8()))
        }
    }
}
