//! `Debug` prints the error message, because `fn main() -> Result<(), Box<dyn Error>>` prints errors with
//! `Debug`.

use std::fmt::{Debug, Display, Formatter, Result};

use crate::operators::encryption::KeyError;
use crate::runtime::backfill::FinishError;
use crate::runtime::pipeline::RunError;
use crate::runtime::query::QueryError;
use crate::topology::plan::BuildError;

macro_rules! as_displayed {
    ($($error:ty),+) => {$(
        impl Debug for $error {
            fn fmt(&self, f: &mut Formatter<'_>) -> Result {
                Display::fmt(self, f)
            }
        }
    )+};
}

as_displayed!(BuildError, FinishError, KeyError, QueryError, RunError);
