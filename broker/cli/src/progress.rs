//! A progress bar on standard error.
//!
//! It appears only on a terminal, and only if the work takes a while. It disappears when the work is done.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

/// The bar appears after this time.
const SHOWN_AFTER: Duration = Duration::from_millis(300);

/// Counts finished work, and draws the bar.
#[derive(Debug)]
pub struct Progress {
    kind: Option<Kind>,
    total: u64,
    done: u64,
    begun: Instant,
    bar: Option<ProgressBar>,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Bytes,
    /// Bytes, of an unknown total.
    Stream,
    Items(&'static str),
}

impl Kind {
    fn template(self) -> String {
        match self {
            Self::Bytes => "{bar:30} {bytes}/{total_bytes} {bytes_per_sec} {eta} left".to_owned(),
            Self::Stream => "{spinner} {bytes} {bytes_per_sec}".to_owned(),
            Self::Items(what) => format!("{{bar:30}} {{pos}}/{{len}} {what} {{eta}} left"),
        }
    }
}

impl Progress {
    /// Shows nothing.
    pub fn none() -> Self {
        Self::new(None, 0)
    }

    /// Counts bytes, of an unknown total.
    pub fn stream() -> Self {
        Self::new(Some(Kind::Stream), 0)
    }

    /// Counts bytes.
    pub fn bytes(total: u64) -> Self {
        Self::new(Some(Kind::Bytes), total)
    }

    /// Counts items; `what` is their name in the plural.
    pub fn items(total: u64, what: &'static str) -> Self {
        Self::new(Some(Kind::Items(what)), total)
    }

    fn new(kind: Option<Kind>, total: u64) -> Self {
        let kind = kind.filter(|_| std::io::stderr().is_terminal());
        Self { kind, total, done: 0, begun: Instant::now(), bar: None }
    }

    pub fn add(&mut self, more: u64) {
        self.at(self.done + more);
    }

    /// Hides the bar while `print` runs.
    pub fn suspend(&self, print: impl FnOnce()) {
        match &self.bar {
            Some(bar) => bar.suspend(print),
            None => print(),
        }
    }

    /// Like [`Progress::at`], for work whose size changes.
    pub fn at_of(&mut self, done: u64, total: u64) {
        self.total = total;
        if let Some(bar) = &self.bar {
            bar.set_length(total);
        }
        self.at(done);
    }

    /// Sets the total that is done.
    pub fn at(&mut self, done: u64) {
        self.done = done;
        let Some(kind) = self.kind else { return };
        if self.bar.is_none() && self.begun.elapsed() >= SHOWN_AFTER {
            let style = ProgressStyle::with_template(&kind.template());
            let bar = ProgressBar::new(self.total).with_elapsed(self.begun.elapsed());
            self.bar = Some(bar.with_style(style.expect("the templates are constants")));
        }
        if let Some(bar) = &self.bar {
            bar.set_position(done);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_are_valid() {
        for kind in [Kind::Bytes, Kind::Stream, Kind::Items("topics")] {
            ProgressStyle::with_template(&kind.template()).unwrap();
        }
    }
}
