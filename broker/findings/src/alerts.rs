//! Decides when a finding opens, when it is resolved, and what the webhook still has to get.
//!
//! ```text
//! check ──> Tracker ──> Ledger ──due──> webhook
//!           counts      on every node <──acknowledge──┘
//! ```
//!
//! One node checks at a time, with its [`Tracker`]. The [`Ledger`] has its decisions, and is copied to the
//! other nodes before anything is sent, so that any of them can continue. Copies merge in any order.
//!
//! **Invariants:**
//! - An alert is sent until the webhook acknowledges it, and only then its resolution. A failover between
//!   sending and recording repeats a message.
//! - An alert is resolved only by checks that would have found its problem.
//!
//! Nothing here reads a clock or does I/O. Delays are numbers of checks, so a jump of the clock, or a pause
//! of the node, neither opens nor resolves anything.

pub use self::coverage::Check;
pub use self::ledger::{Alert, Key, Ledger, Message, MessageKind};
pub use self::tracker::{CONFIRM_CHECKS, Outcome, Policy, Tracker, Transition};

mod coverage;
mod ledger;
#[cfg(test)]
mod random_tests;
#[cfg(test)]
mod tests;
mod tracker;
