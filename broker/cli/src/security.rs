//! `vltava security`: changes the files of `--secure`. The operator copies them to the nodes, which read them
//! while they run.
//!
//! Adding is always safe. Retiring is safe once every node has what was added, so these commands ask the
//! cluster first.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use serde_json::json;
use vltava_base::clock::Clock;
use vltava_client::waiting::Wait;
use vltava_findings::text::plural;
use vltava_metadata::shell::word;
use vltava_security::authority::{Authority, CERTIFICATES, KEY};
use vltava_security::secrets::{self, SecretError};
use vltava_security::setup::{PRIVATE, write_file};

use self::usage::Kind;
use super::{ClientArgs, CommandError, output};

pub(crate) mod usage;

/// Nodes read their files and report them within seconds.
const REPORTS_WAIT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The longest common name (RFC 5280).
const NAME_CHARS_MAX: usize = 64;

/// `vltava security`.
#[derive(Debug, Subcommand)]
pub enum SecurityCommand {
    /// Add a new secret to the file in cluster.secret.file. Nodes accept both.
    #[command(after_help = "Example:
  vltava security add-secret /etc/vltava/security/cluster.secret")]
    AddSecret {
        /// The file with the secrets.
        file: PathBuf,
    },
    /// Remove all secrets but the newest from the file, once every node has the newest.
    #[command(after_help = "Example:
  vltava security retire-secret /etc/vltava/security/cluster.secret")]
    RetireSecret {
        /// The file with the secrets.
        file: PathBuf,
        #[command(flatten)]
        retire: RetireArgs,
    },
    /// Create a new certificate authority. Clients may trust the old one or the new one.
    #[command(after_help = "Example:
  vltava security add-authority /etc/vltava/security")]
    AddAuthority {
        /// The directory of --secure.
        dir: PathBuf,
    },
    /// Remove the old certificate authority. Clients that trust only the old one can no longer connect.
    #[command(after_help = "Example:
  vltava security retire-authority /etc/vltava/security")]
    RetireAuthority {
        /// The directory of --secure.
        dir: PathBuf,
        #[command(flatten)]
        retire: RetireArgs,
    },
    /// Issue a client certificate from the certificate authority of --secure.
    #[command(after_help = "Example:
  vltava security issue /etc/vltava/security ada --out ada.pem")]
    Issue(IssueArgs),
}

/// Options of the commands that retire.
#[derive(Debug, Args)]
pub struct RetireArgs {
    /// Do not check that all nodes have the new secret or CA. A node that lacks the new secret is cut off.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// `vltava security issue`.
#[derive(Debug, Args)]
pub struct IssueArgs {
    /// The directory of --secure.
    dir: PathBuf,
    /// User name, which becomes the subject CN=NAME. It may contain letters, digits and . _ - @
    #[arg(value_parser = common_name)]
    name: String,
    /// A new PEM file for the certificate and its private key.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// How long the certificate is valid.
    #[arg(long, value_name = "N", default_value_t = 365)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
}

pub async fn run(command: SecurityCommand) -> Result<(), CommandError> {
    let open = |dir: &Path| Authority::open(dir).map_err(CommandError::failed);
    match command {
        SecurityCommand::AddSecret { file } => {
            let id = secrets::add(&file).map_err(about(&file))?;
            output::lines(&format!(
                "added secret {id}\nCopy the file to all nodes, then run: vltava security retire-secret {}",
                word(&file.to_string_lossy())
            ))
        }
        SecurityCommand::RetireSecret { file, retire } => {
            let ids = secrets::ids(&secrets::read(&file).map_err(about(&file))?);
            retire.run(Kind::Secret, &ids, || secrets::retire(&file).map_err(about(&file))).await
        }
        SecurityCommand::AddAuthority { dir } => {
            let id =
                open(&dir)?.add_successor(Clock::default().now()).map_err(CommandError::failed)?;
            output::lines(&format!(
                "added certificate authority {id}\nCopy {CERTIFICATES} and {KEY} to all nodes, and \
                 {CERTIFICATES} to all clients. Then run: vltava security retire-authority {}",
                word(&dir.to_string_lossy())
            ))
        }
        SecurityCommand::RetireAuthority { dir, retire } => {
            let authority = open(&dir)?;
            let ids = authority.ids();
            let change = || authority.retire().map_err(CommandError::failed);
            retire.run(Kind::Authority, &ids, change).await
        }
        SecurityCommand::Issue(args) => issue(&open(&args.dir)?, &args),
    }
}

impl RetireArgs {
    /// Makes the `change` that keeps only the last of `ids`, if all nodes have that.
    async fn run(
        &self,
        kind: Kind,
        ids: &[String],
        change: impl FnOnce() -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        let (kept, retired) = ids.split_last().expect("valid files have at least one");
        if !self.force && !retired.is_empty() {
            self.await_all_have(kind, kept).await?;
        }
        change()?;
        let name = kind.name();
        let files = kind.files();
        if self.client.json {
            output::json(&json!({ "kept": kept, "retired": retired }))
        } else if retired.is_empty() {
            output::line(&format!("{name} {kept} is the only one"))
        } else {
            let retired = retired.join(", ");
            output::lines(&format!(
                "retired {name} {retired}; {kept} stays\nCopy {files} to all nodes."
            ))
        }
    }

    async fn await_all_have(&self, kind: Kind, id: &str) -> Result<(), CommandError> {
        let mut client = self.client.connect().await?;
        let end = Instant::now() + client.timeout().min(REPORTS_WAIT);
        loop {
            let lacking = usage::lacking(&client.quorum(Wait::begin()).await?, kind, id);
            if lacking.is_empty() {
                return Ok(());
            }
            if Instant::now() >= end {
                return Err(CommandError::Failed(format!(
                    "nothing was retired: {} {id} was not reported by {}. Copy {} there; a node that is \
                     down must be started or removed",
                    kind.name(),
                    output::nodes(&lacking),
                    kind.files()
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn issue(authority: &Authority, args: &IssueArgs) -> Result<(), CommandError> {
    let IssueArgs { name, out, days, .. } = args;
    let what = out.display().to_string();
    if out.exists() {
        return Err(CommandError::Failed(format!("{what} already exists")));
    }
    let pem = authority.issue_for_client(name, *days, Clock::default().now());
    write_file(out, PRIVATE, pem.map_err(CommandError::failed)?.as_bytes())
        .map_err(|error| CommandError::Io { what: what.clone(), error })?;
    let days = plural(i64::from(*days), "day");
    output::line(&format!("{what} has the certificate and the key of CN={name}, valid for {days}"))
}

/// Allows only characters that a distinguished name does not escape, so the principal is as it was typed.
fn common_name(text: &str) -> Result<String, String> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte));
    if is_plain && (1..=NAME_CHARS_MAX).contains(&text.len()) {
        return Ok(text.to_owned());
    }
    Err(format!("expected 1 to {NAME_CHARS_MAX} letters, digits, or . _ - @"))
}

fn about(file: &Path) -> impl FnOnce(SecretError) -> CommandError {
    move |error| CommandError::Failed(format!("{}: {error}", file.display()))
}
