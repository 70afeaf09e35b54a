//! `vltava schema compatibility` and `vltava schema mode`.

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use serde_json::json;
use vltava_access::schema_calls::Call;
use vltava_access::schemas::{Config, Level, Mode};

use super::registry::{call, find};
use super::role;
use crate::{ClientArgs, CommandError, output};

/// What a setting belongs to.
#[derive(Debug, Args)]
struct ScopeArgs {
    /// Name of the subject, or a context such as :.eu:. By default, the whole registry.
    subject: Option<String>,
    /// Remove the setting, so that the inherited value applies.
    #[arg(long, conflicts_with = "set")]
    unset: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// `vltava schema compatibility`.
#[derive(Debug, Args)]
pub struct CompatibilityArgs {
    /// Change the compatibility level.
    #[arg(long, value_name = "LEVEL", ignore_case = true)]
    #[arg(value_parser = PossibleValuesParser::new(Level::ALL.map(Level::name)).try_map(|it| it.parse::<Level>()))]
    set: Option<Level>,
    #[command(flatten)]
    scope: ScopeArgs,
}

/// `vltava schema mode`.
#[derive(Debug, Args)]
pub struct ModeArgs {
    /// Change the mode.
    #[arg(long, value_name = "MODE", ignore_case = true)]
    #[arg(value_parser = PossibleValuesParser::new(Mode::ALL.map(Mode::name)).try_map(|it| it.parse::<Mode>()))]
    set: Option<Mode>,
    /// Change to IMPORT even if schemas already exist.
    #[arg(long, requires = "set")]
    force: bool,
    #[command(flatten)]
    scope: ScopeArgs,
}

pub(super) async fn compatibility(args: CompatibilityArgs) -> Result<(), CommandError> {
    let client = &mut args.scope.client.connect().await?;
    let scope = || args.scope.subject.clone();
    let read = |is_inherited| Call::Config { scope: scope(), is_inherited };
    if args.set.is_some() {
        let config = Config { compatibility_level: args.set, ..Config::default() };
        call::<()>(client, &Call::SetConfig { scope: scope(), config }).await?;
    } else if args.scope.unset {
        call::<()>(client, &Call::UnsetLevel { scope: scope() }).await?;
    }
    let own = find::<Config>(client, &read(false)).await?.and_then(|it| it.compatibility_level);
    let level = match own {
        Some(level) => level,
        None => call::<Config>(client, &read(true)).await?.compatibility_level.unwrap_or_default(),
    };
    args.scope.print("compatibility", level.name(), own.is_none())
}

pub(super) async fn mode(args: ModeArgs) -> Result<(), CommandError> {
    let client = &mut args.scope.client.connect().await?;
    let scope = || args.scope.subject.clone();
    let read = |is_inherited| Call::Mode { scope: scope(), is_inherited };
    if let Some(mode) = args.set {
        call::<()>(client, &Call::SetMode { scope: scope(), mode, is_forced: args.force }).await?;
    } else if args.scope.unset {
        find::<Mode>(client, &Call::DeleteMode { scope: scope() }).await?;
    }
    let own = find::<Mode>(client, &read(false)).await?;
    let mode: Mode = call(client, &read(true)).await?;
    if role::is_following(client).await? {
        output::warn("the registry follows another one, so it is read-only in every mode");
    }
    args.scope.print("mode", mode.name(), own != Some(mode))
}

impl ScopeArgs {
    fn print(&self, setting: &str, value: &str, is_inherited: bool) -> Result<(), CommandError> {
        let is_inherited = is_inherited && self.subject.is_some();
        if self.client.json {
            let subject = &self.subject;
            return output::json(
                &json!({ "subject": subject, setting: value, "inherited": is_inherited }),
            );
        }
        let scope = self.subject.as_deref().unwrap_or("the registry");
        let note = if is_inherited { " (inherited)" } else { "" };
        output::line(&format!("{setting} of {scope}: {value}{note}"))
    }
}
