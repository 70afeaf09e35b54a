//! `vltava user`: the users who can log in. The password never leaves this process: the broker gets a salted
//! hash of it (RFC 5802).

use std::io::{BufRead, IsTerminal, Write};

use clap::{Args, Subcommand};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use serde_json::json;
use vltava_client::security::random;
use vltava_client::{ClientError, Versions, text};
use vltava_findings::text::plural;
use vltava_metadata::security::credentials::{ITERATIONS, SALT_BYTES};
use vltava_metadata::shell;
use vltava_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use vltava_protocol::messages::{
    AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest,
};
use vltava_protocol::scram::ScramMechanism;

use super::{ClientArgs, CommandError, acl, output, split_results};

/// The environment variable with a password.
const PASSWORD_VARIABLE: &str = "VLTAVA_PASSWORD";

/// `vltava user`.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Add a user, or set a new password. Connections with the old password are closed.
    #[command(after_help = "Examples:
  vltava user add ada
  VLTAVA_PASSWORD=secret vltava user add ada")]
    Add(AddArgs),
    /// List the users who can log in.
    #[command(after_help = "Examples:
  vltava user list
  vltava user list --json")]
    List(ClientArgs),
    /// Delete users. Their connections are closed.
    #[command(after_help = "Examples:
  vltava user delete ada")]
    Delete(DeleteArgs),
}

/// `vltava user add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    /// Name of the user.
    name: String,
    #[command(flatten)]
    client: ClientArgs,
}

/// `vltava user delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// Names of the users.
    #[arg(required = true)]
    names: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
}

pub async fn run(command: UserCommand) -> Result<(), CommandError> {
    match command {
        UserCommand::Add(args) => add(args).await,
        UserCommand::List(args) => list(args).await,
        UserCommand::Delete(args) => delete(args).await,
    }
}

async fn add(args: AddArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let password = password()?;
    let upsertion = |mechanism: ScramMechanism| {
        let salt = random::<SALT_BYTES>();
        let salted = mechanism.salted_password(&password, &salt, ITERATIONS);
        ScramCredentialUpsertion::default()
            .with_name(text(&args.name))
            .with_mechanism(mechanism as i8)
            .with_iterations(ITERATIONS as i32)
            .with_salt(salt.to_vec().into())
            .with_salted_password(salted.into())
    };
    // Both, so that no other mechanism keeps the old password.
    let upsertions = ScramMechanism::ALL.map(upsertion).to_vec();
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(upsertions);
    let response = client.ask(Versions::of(0, 0), |_| request).await?;
    for result in &response.results {
        let what = || format!("user {}", &*result.user);
        ClientError::check(what, result.error_code, result.error_message.as_ref())?;
    }
    if args.client.json {
        output::json(&json!({ "user": args.name }))
    } else {
        output::line(&format!("user {} can log in", args.name))
    }
}

/// The password from the environment, the terminal, or the first line of standard input.
fn password() -> Result<String, CommandError> {
    let io = |error| CommandError::Io { what: "password".to_owned(), error };
    if let Ok(password) = std::env::var(PASSWORD_VARIABLE) {
        return check(password);
    }
    let input = std::io::stdin();
    if !input.is_terminal() {
        let mut password = String::new();
        input.lock().read_line(&mut password).map_err(io)?;
        return check(password.trim_end_matches(['\r', '\n']).to_owned());
    }
    let shown = tcgetattr(&input).map_err(|error| io(error.into()))?;
    let mut hidden = shown.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    tcsetattr(&input, OptionalActions::Flush, &hidden).map_err(|error| io(error.into()))?;
    let asked = ask("Password: ").and_then(|first| Ok((first, ask("Again: ")?)));
    tcsetattr(&input, OptionalActions::Flush, &shown).map_err(|error| io(error.into()))?;
    let (first, second) = asked.map_err(io)?;
    if first != second {
        return Err(CommandError::Failed("the passwords differ".to_owned()));
    }
    check(first)
}

/// Asks for a line on the terminal.
fn ask(prompt: &str) -> std::io::Result<String> {
    eprint!("{prompt}");
    std::io::stderr().flush()?;
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer)?;
    eprintln!();
    Ok(answer.trim_end_matches(['\r', '\n']).to_owned())
}

fn check(password: String) -> Result<String, CommandError> {
    if password.is_empty() {
        return Err(CommandError::Failed("the password is empty".to_owned()));
    }
    Ok(password)
}

async fn list(args: ClientArgs) -> Result<(), CommandError> {
    let mut client = args.connect().await?;
    let request = DescribeUserScramCredentialsRequest::default().with_users(None);
    let response = client.ask(Versions::of(0, 0), |_| request).await?;
    ClientError::check(
        || "users".to_owned(),
        response.error_code,
        response.error_message.as_ref(),
    )?;
    let users = response.results.iter().map(|user| {
        let mechanisms = user
            .credential_infos
            .iter()
            .filter_map(|info| ScramMechanism::from_code(info.mechanism).map(ScramMechanism::name));
        (user.user.to_string(), mechanisms.collect::<Vec<_>>())
    });
    if args.json {
        let user = |(name, mechanisms)| json!({ "user": name, "mechanisms": mechanisms });
        output::json(&users.map(user).collect::<Vec<_>>())
    } else {
        let row = |(name, mechanisms): (String, Vec<_>)| vec![name, output::list(mechanisms)];
        output::table(&["USER", "MECHANISMS"], users.map(row).collect())
    }
}

async fn delete(args: DeleteArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    // A user may have credentials for some mechanisms only.
    let request = DescribeUserScramCredentialsRequest::default().with_users(None);
    let known = client.ask(Versions::of(0, 0), |_| request).await?;
    ClientError::check(|| "users".to_owned(), known.error_code, known.error_message.as_ref())?;
    // Before the deletion, which may close this connection. Without an authorizer, this fails.
    let rules = acl::rules(&mut client).await.unwrap_or_default();
    let mut results = Vec::new();
    for name in args.names {
        let user = known.results.iter().find(|user| *user.user == *name);
        let infos = user.into_iter().flat_map(|user| &user.credential_infos);
        let deletion = |mechanism| {
            let deletion = ScramCredentialDeletion::default().with_name(text(&name));
            deletion.with_mechanism(mechanism)
        };
        let deletions: Vec<_> = infos.map(|info| deletion(info.mechanism)).collect();
        if deletions.is_empty() {
            results.push(Err(ClientError::Missing(format!("user {name} does not exist"))));
            continue;
        }
        let request = AlterUserScramCredentialsRequest::default().with_deletions(deletions);
        let response = client.ask(Versions::of(0, 0), |_| request).await?;
        let result = response.results.first();
        let rejected = result.map_or(Ok(()), |result| {
            let what = || format!("user {name}");
            ClientError::check(what, result.error_code, result.error_message.as_ref())
        });
        results.push(rejected.map(|()| name));
    }
    let (deleted, failed) = split_results(results);
    for principal in deleted.iter().map(|name| format!("User:{name}")) {
        let count = rules.iter().filter(|rule| rule.principal == principal).count();
        if count > 0 {
            output::warn(&format!(
                "{principal} still has {}, which a new user of this name would inherit: see \
                 vltava acl list --principal {}",
                plural(count, "ACL"),
                shell::word(&principal)
            ));
        }
    }
    if args.client.json {
        output::json(
            &deleted
                .iter()
                .map(|name| json!({ "user": name, "deleted": true }))
                .collect::<Vec<_>>(),
        )?;
    } else {
        for name in deleted {
            output::line(&format!("user {name} deleted"))?;
        }
    }
    failed
}
