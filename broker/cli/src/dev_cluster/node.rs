//! `vltava dev-node`: the process of a [`dev_node`]. It takes everything from standard input, and exits when
//! that ends.

use std::io::stdin;

use tokio::sync::mpsc;
use vltava::dev_node;
use vltava::dev_node::messages::Setup;
use vltava_base::telemetry::logging::{self, LogFormat};

use crate::CommandError;

/// `linux.rs` has the same functions as `unix.rs`.
#[cfg_attr(target_os = "linux", path = "node/linux.rs")]
mod unix;

/// Runs the command on a runtime with as many workers as there are cores.
pub(crate) fn run() -> Result<(), CommandError> {
    let io = |what: &'static str| move |error| CommandError::Io { what: what.to_owned(), error };
    unix::die_with_parent().map_err(io("signals"))?;
    let mut line = String::new();
    stdin().read_line(&mut line).map_err(io("standard input"))?;
    let setup: Setup = serde_json::from_str(&line).map_err(|error| {
        CommandError::Usage(format!("only dev-cluster --control can start a dev-node: {error}"))
    })?;
    let _lines = logging::init("info", LogFormat::Text).map_err(CommandError::failed)?;
    // The parent sends one call at a time, and one answer for each request that waits.
    let (messages, input) = mpsc::unbounded_channel();
    let read = move || {
        let lines = stdin().lines().map_while(Result::ok);
        for message in lines.map_while(|line| serde_json::from_str(&line).ok()) {
            let _ = messages.send(message);
        }
        std::process::exit(1);
    };
    std::thread::Builder::new().name("input".to_owned()).spawn(read).map_err(io("thread"))?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(io("runtime"))?;
    let done = runtime.block_on(dev_node::run(setup, input));
    runtime.shutdown_background();
    done.map_err(CommandError::Failed)
}
