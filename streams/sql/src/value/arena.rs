//! The memory and the work that one record may take.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ops::{Deref, DerefMut};
use std::{fmt, mem};

use bumpalo::Bump;
use jiff::tz::TimeZone;

use super::{Failure, Value};

/// The work for one record. A unit is about one byte that is read or written, so this bounds the memory too.
const WORK_MAX: usize = 64 << 20;
/// The longest result of a function.
const TEXT_BYTES_MAX: usize = 1 << 20;
/// The longest row or key.
const ROW_BYTES_MAX: usize = 16 << 20;
/// An arena that has grown beyond this returns its memory.
const KEPT_BYTES_MAX: usize = 4 << 20;
/// More than the time zone database has.
const ZONES_MAX: usize = 1024;
/// The work of reading a time zone's file.
const ZONE_WORK: usize = 64 << 10;

thread_local! {
    /// They belong to threads and not to operators, so that an idle pipeline holds no memory.
    #[allow(clippy::vec_box, reason = "each record moves one out and back")]
    static IDLE: RefCell<Vec<Box<Arena>>> = const { RefCell::new(Vec::new()) };
}

/// Runs `work` with an empty arena. Calls may nest.
pub(crate) fn with_arena<T>(work: impl FnOnce(&Arena) -> T) -> T {
    let arena = IDLE.with_borrow_mut(Vec::pop).unwrap_or_default();
    let result = work(&arena);
    arena.release();
    result
}

/// Frees the buffers that this thread keeps for expressions, which can take several MiB. A thread of a large
/// pool calls this before it does other work.
pub fn free_thread_buffers() {
    IDLE.with_borrow_mut(Vec::clear);
}

/// Holds the values that are computed for one record, and counts the work.
#[derive(Default)]
pub(crate) struct Arena {
    memory: Bump,
    work: Cell<usize>,
    /// Empty buffers, kept for their capacity.
    buffers: RefCell<Vec<Vec<u8>>>,
    texts: RefCell<Vec<String>>,
    zones: RefCell<HashMap<Box<str>, TimeZone>>,
}

impl Arena {
    fn release(mut self: Box<Self>) {
        if self.memory.allocated_bytes() > KEPT_BYTES_MAX {
            self.memory = Bump::new();
            self.buffers.get_mut().clear();
            self.texts.get_mut().clear();
        }
        self.memory.reset();
        vltava_streams::count_work(self.work.take());
        IDLE.with_borrow_mut(|idle| idle.push(self));
    }

    /// Counts work, and fails once the record has had its share.
    #[inline]
    pub(crate) fn charge(&self, work: usize) -> Result<(), Failure> {
        self.count(work);
        if self.work.get() > WORK_MAX {
            return Err(Failure::exhausted());
        }
        Ok(())
    }

    /// Leaves only this much of the work.
    pub(crate) fn restrict(&self, work: usize) {
        self.work.set(self.work.get().max(WORK_MAX.saturating_sub(work)));
    }

    /// Counts work of a bounded size. The next [`Arena::charge`] fails if it was too much.
    #[inline]
    fn count(&self, work: usize) {
        self.work.set(self.work.get().saturating_add(work));
    }

    /// `count` NULLs.
    #[inline]
    pub(crate) fn slots(&self, count: usize) -> &mut [Value<'_>] {
        self.filled(count, Value::Null)
    }

    #[allow(clippy::mut_from_ref, reason = "each call returns new memory")]
    #[inline]
    pub(crate) fn filled<T: Copy>(&self, count: usize, item: T) -> &mut [T] {
        self.count(count * size_of::<T>());
        self.memory.alloc_slice_fill_copy(count, item)
    }

    /// A copy.
    pub(crate) fn text(&self, text: &str) -> &str {
        self.count(text.len());
        self.memory.alloc_str(text)
    }

    /// A copy.
    pub(crate) fn bytes(&self, bytes: &[u8]) -> &[u8] {
        self.count(bytes.len());
        self.memory.alloc_slice_copy(bytes)
    }

    #[inline]
    pub(crate) fn buffer(&self) -> Bytes<'_> {
        Bytes { arena: self, bytes: self.buffers.borrow_mut().pop().unwrap_or_default() }
    }

    /// For the result of a function.
    #[inline]
    pub(crate) fn writer(&self) -> Writer<'_> {
        self.writer_of(TEXT_BYTES_MAX)
    }

    /// For a row or a key, and for what is no longer than the record.
    #[inline]
    pub(crate) fn row_writer(&self) -> Writer<'_> {
        self.writer_of(ROW_BYTES_MAX)
    }

    #[inline]
    fn writer_of(&self, limit: usize) -> Writer<'_> {
        let text = self.texts.borrow_mut().pop().unwrap_or_default();
        let limit = limit.min(WORK_MAX.saturating_sub(self.work.get()));
        Writer { arena: self, text, limit, is_full: false }
    }

    /// The rules of a time zone. Each thread reads them once.
    pub(crate) fn zone(&self, name: &str) -> Result<TimeZone, Failure> {
        if name.eq_ignore_ascii_case("utc") {
            return Ok(TimeZone::UTC);
        }
        let mut zones = self.zones.borrow_mut();
        if let Some(zone) = zones.get(name) {
            return Ok(zone.clone());
        }
        self.charge(ZONE_WORK)?;
        let name = &name[..name.floor_char_boundary(64)];
        let zone = vltava_streams::time_zone(name).map_err(Failure::new)?;
        if zones.len() == ZONES_MAX {
            zones.clear();
        }
        zones.insert(name.into(), zone.clone());
        Ok(zone)
    }
}

/// Bytes that are being written, in memory that is reused.
pub(crate) struct Bytes<'a> {
    arena: &'a Arena,
    bytes: Vec<u8>,
}

impl<'a> Bytes<'a> {
    pub(crate) fn finish(self) -> &'a [u8] {
        self.arena.bytes(&self.bytes)
    }
}

impl Deref for Bytes<'_> {
    type Target = Vec<u8>;

    fn deref(&self) -> &Vec<u8> {
        &self.bytes
    }
}

impl DerefMut for Bytes<'_> {
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }
}

impl Drop for Bytes<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.bytes.capacity() <= KEPT_BYTES_MAX {
            self.bytes.clear();
            self.arena.buffers.borrow_mut().push(mem::take(&mut self.bytes));
        }
    }
}

/// A text that is being written. It stops growing at its limit, and [`Writer::finish`] then fails.
pub(crate) struct Writer<'a> {
    arena: &'a Arena,
    text: String,
    limit: usize,
    is_full: bool,
}

impl<'a> Writer<'a> {
    #[inline]
    pub(crate) fn push_str(&mut self, text: &str) {
        if self.text.len() + text.len() > self.limit {
            self.is_full = true;
        } else {
            self.text.push_str(text);
        }
    }

    #[inline]
    pub(crate) fn push(&mut self, character: char) {
        if self.text.len() + character.len_utf8() > self.limit {
            self.is_full = true;
        } else {
            self.text.push(character);
        }
    }

    /// Writes a number with leading zeros, up to `width` digits.
    #[inline]
    pub(crate) fn push_digits(&mut self, mut number: u64, width: usize) {
        let digit = |place: u64| char::from(b'0' + (number / place % 10) as u8);
        match (width, number) {
            (2, ..100) => return [10, 1].into_iter().for_each(|it| self.push(digit(it))),
            (4, ..10_000) => {
                return [1000, 100, 10, 1].into_iter().for_each(|it| self.push(digit(it)));
            }
            _ => {}
        }
        let mut digits = [b'0'; 20];
        let mut start = digits.len();
        while number > 0 {
            start -= 1;
            digits[start] += (number % 10) as u8;
            number /= 10;
        }
        for &digit in &digits[start.min(digits.len() - width.max(1))..] {
            self.push(char::from(digit));
        }
    }

    /// Writes a comma, unless an array or an object has just begun.
    #[inline]
    pub(crate) fn separate(&mut self) {
        if !matches!(self.text.as_bytes().last(), Some(b'[' | b'{')) {
            self.push(',');
        }
    }

    /// For `write!`, which then returns no error.
    pub(crate) fn write_fmt(&mut self, text: fmt::Arguments<'_>) {
        fmt::Write::write_fmt(self, text).expect("the writer does not fail");
    }

    /// For loops whose length the limit must bound.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    pub(crate) fn finish(self) -> Result<&'a str, Failure> {
        // This fails first if the limit was the rest of the work.
        self.arena.charge(if self.is_full { self.limit + 1 } else { self.text.len() })?;
        if self.is_full {
            let limit = self.limit >> 20;
            return Err(Failure::new(format_args!("the result is longer than {limit} MiB")));
        }
        Ok(self.arena.memory.alloc_str(&self.text))
    }
}

impl fmt::Write for Writer<'_> {
    #[inline]
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.push_str(text);
        Ok(())
    }
}

impl Drop for Writer<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.text.capacity() <= KEPT_BYTES_MAX {
            self.text.clear();
            self.arena.texts.borrow_mut().push(mem::take(&mut self.text));
        }
    }
}
