//! Runs random logs on a failing disk, and checks them against a model after every crash.

mod histories;
mod model;
mod undeletable;
mod write_back;
