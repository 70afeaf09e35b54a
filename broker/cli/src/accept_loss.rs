//! The option `--accept-loss` of the commands that can lose data. They print a plan with an id, and change
//! nothing unless that plan is accepted.

use clap::Args;
use vltava_metadata::shell::word;

use crate::CommandError;

/// Part of every plan that may discard the marker of a transaction.
pub(crate) const OPEN_TRANSACTIONS: &str = "A transaction that is open at the end of the kept records may be \
                                            aborted, even if it was committed. Consumers with \
                                            read_committed then skip its records.";

/// Part of every plan that may discard the end of a pipeline's changelog.
pub(crate) const REPEATED_OUTPUTS: &str = "If the changelog of a pipeline loses records, its task processes \
                                           their input again and repeats their outputs. Later steps and \
                                           other readers may count those twice.";

/// Part of every plan that may discard records that a pipeline has written.
pub(crate) const LOST_OUTPUTS: &str = "If an output or a repartition topic of a pipeline loses records, the \
                                       pipeline may stop until you reset or rebuild it.";

/// `--accept-loss [PLAN]`.
#[derive(Debug, Args)]
pub(crate) struct AcceptLoss {
    /// Execute the plan with this id, and fail if the facts have changed since it was printed. Without an id,
    /// print the current plan and execute it.
    #[arg(long, value_name = "PLAN", num_args = 0..=1, default_missing_value = CURRENT)]
    accept_loss: Option<String>,
}

/// The value of the option without an id.
const CURRENT: &str = "current";

impl AcceptLoss {
    /// Whether the plan with this id is to be executed. Fails if another one was accepted.
    pub(crate) fn accepts(&self, id: &str) -> Result<bool, CommandError> {
        match self.accept_loss.as_deref() {
            Some(accepted) if accepted != CURRENT && accepted != id => {
                Err(CommandError::Failed(format!(
                    "nothing was changed, because the facts have changed since the plan {accepted} was made: run \
                     the command without --accept-loss to see the current plan"
                )))
            }
            accepted => Ok(accepted.is_some()),
        }
    }

    /// Whether the operator has given an id, and so has seen the plan.
    pub(crate) fn has_id(&self) -> bool {
        self.accept_loss.as_deref().is_some_and(|id| id != CURRENT)
    }
}

/// The running command with the option that executes the plan with this id.
pub(crate) fn command(id: &str) -> String {
    let words: Vec<_> = std::env::args_os().skip(1).map(|it| word(&it.to_string_lossy())).collect();
    format!("vltava {} --accept-loss {id}", words.join(" "))
}
