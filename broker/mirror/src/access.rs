//! Copies ACLs and quotas, and lists the users that need a password.
//!
//! Every pass compares both clusters as a whole. The mirror removes or changes only what it has created
//! itself (`ledger`); what else the target has is reported. A cluster that cannot be read changes nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use vltava_client::ClientError;
use vltava_client::acls::Acl;
use vltava_findings::text::{excerpt, plural};
use vltava_metadata::security::acl::{PatternType, Permission, WILDCARD};
use vltava_protocol::ErrorCode;

use super::environment::Client;
use super::selection::Selection;
use super::topics::has_code;
use super::work::Work;
use super::{Clients, POLL_INTERVAL};
use ledger::Ledger;

pub(super) mod acls;
mod ledger;
mod quotas;

/// The pause after a pass that has changed nothing.
const PASS_INTERVAL: Duration = Duration::from_secs(2);
/// An older comparison does not count as in sync.
const AGE_MAX: Duration = Duration::from_secs(10);
/// After so many passes in a row with changes, the mirror reports that the clusters keep differing.
const CHANGING_PASSES_MAX: u32 = 20;
/// How many lines the problems of one kind get, and how many users a line names.
const LINES_MAX: usize = 20;
const USERS_NAMED_MAX: usize = 100;

/// What is copied, and what the mirror has created so far.
pub(super) struct Access {
    acls: Option<Ledger>,
    quotas: Option<Ledger>,
    topics: Selection,
}

/// The result of the last pass.
#[derive(Clone, Debug, Default)]
pub(super) struct AccessStatus {
    pub summary: AccessSummary,
    /// Why the target differs from the source.
    pub problems: Vec<String>,
    /// What the operator should know, although it blocks nothing.
    pub warnings: Vec<String>,
    /// When the last pass began that found nothing more to change.
    pub completed: Option<Instant>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct AccessSummary {
    /// How many rules of the source the target has, and how many values of quotas. `None` if not compared.
    pub acls: Option<usize>,
    pub quotas: Option<usize>,
    /// The users that have a password only in the source.
    pub users_without_password: Vec<String>,
}

impl AccessStatus {
    /// The warning if the last complete comparison is too old for "in sync".
    pub(super) fn staleness(&self) -> Option<String> {
        let seconds = AGE_MAX.as_secs();
        (self.completed?.elapsed() > AGE_MAX)
            .then(|| format!("ACLs and quotas were last verified more than {seconds} s ago"))
    }
}

/// One comparison of both clusters.
struct Pass<'a> {
    source: &'a mut Client,
    target: &'a mut Client,
    /// The addresses of both.
    from: &'a str,
    to: &'a str,
    /// Whether the target is the other cluster, which may let any user of a group change a ledger.
    is_outbound: bool,
    /// Topics of the target, on whose offsets a ledger can be saved.
    anchors: Vec<String>,
    status: AccessStatus,
    /// The users that the copied rules and quotas name.
    named: BTreeSet<String>,
    /// Whether the target was changed, which the next pass verifies.
    has_changed: bool,
}

impl Access {
    /// `None` if neither is to be copied. `source` is the id of that cluster.
    pub(super) fn new(acls: bool, quotas: bool, topics: &Selection, source: &str) -> Option<Self> {
        (acls || quotas).then(|| Self {
            acls: acls.then(|| Ledger::of_acls(source)),
            quotas: quotas.then(|| Ledger::of_quotas(source)),
            topics: topics.clone(),
        })
    }

    /// Runs until it is dropped.
    pub(super) async fn run(mut self, work: Arc<Work>) {
        let mut clients = None;
        let mut changing = 0;
        loop {
            let has_copy = work.progress.all(|_, topic| topic.verified.is_some()).contains(&true);
            if !has_copy && !work.progress.is_known() {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            let begun = Instant::now();
            let result = self.pass(&work, &mut clients).await;
            changing = if matches!(result, Ok(None)) { changing + 1 } else { 0 };
            let is_settled = matches!(result, Ok(Some(_)));
            if let Some(status) = &mut *work.access.lock() {
                match result {
                    Ok(Some(new)) => *status = AccessStatus { completed: Some(begun), ..new },
                    Ok(None) if changing < CHANGING_PASSES_MAX => {}
                    Ok(None) => {
                        status.problems =
                            vec!["ACLs or quotas differ again after each copy".into()];
                        status.completed = Some(begun);
                    }
                    Err(error) => {
                        status.problems = vec![format!("cannot copy ACLs and quotas: {error}")];
                        if !error.is_transient() {
                            status.completed = Some(begun);
                        }
                    }
                }
            }
            tokio::time::sleep(if is_settled { PASS_INTERVAL } else { POLL_INTERVAL }).await;
        }
    }

    /// `None` if it has changed the target. If it fails, the next one connects again.
    async fn pass(
        &mut self,
        work: &Work,
        connected: &mut Option<Clients>,
    ) -> Result<Option<AccessStatus>, ClientError> {
        let mut clients = match connected.take() {
            Some(clients) => clients,
            None => work.clusters.connect().await?,
        };
        let anchors = anchors(work, &mut clients.1).await?;
        let mut pass = Pass {
            source: &mut clients.0,
            target: &mut clients.1,
            from: &work.clusters.source.name,
            to: &work.clusters.target.name,
            is_outbound: work.clusters.is_outbound(),
            anchors,
            status: AccessStatus::default(),
            named: BTreeSet::new(),
            has_changed: false,
        };
        if let Some(ledger) = &mut self.acls {
            let copied = acls::copy(&mut pass, ledger, &self.topics).await;
            pass.status.summary.acls = pass.outcome(copied)?;
        }
        if let Some(ledger) = &mut self.quotas {
            let copied = quotas::copy(&mut pass, ledger).await;
            pass.status.summary.quotas = pass.outcome(copied)?;
        }
        match pass.list_users().await {
            Ok(()) => {}
            Err(Failure::Transient(error)) => return Err(error),
            Err(Failure::Permanent(reason)) => pass.status.warnings.push(reason),
        }
        let status = (!pass.has_changed).then_some(pass.status);
        *connected = Some(clients);
        Ok(status)
    }
}

impl Pass<'_> {
    /// A permanent failure of one part is a problem, and does not stop the others.
    fn outcome(&mut self, copied: Result<usize, Failure>) -> Result<Option<usize>, ClientError> {
        match copied {
            Ok(count) => Ok(Some(count)),
            Err(Failure::Transient(error)) => Err(error),
            Err(Failure::Permanent(reason)) => {
                self.status.problems.push(reason);
                Ok(None)
            }
        }
    }

    /// No API returns a password or its hash, so users cannot be copied.
    async fn list_users(&mut self) -> Result<(), Failure> {
        let failure = |cluster| failure("list the users of", cluster, "describe");
        let mut in_source = match self.source.user_names().await {
            // Kafka before 2.7 cannot list them.
            Err(ClientError::Unsupported { .. }) => Vec::new(),
            names => names.map_err(failure(self.from))?,
        };
        let in_target = self.target.user_names().await.map_err(failure(self.to))?;
        let in_target: BTreeSet<_> = in_target.into_iter().collect();
        in_source.retain(|user| !in_target.contains(user));
        in_source.sort_unstable();
        // A name with `=` is the subject of a certificate.
        let may_need_one = |user: &&String| {
            !["*", "ANONYMOUS"].contains(&user.as_str())
                && !user.contains('=')
                && !in_target.contains(*user)
                && in_source.binary_search(user).is_err()
        };
        let others: Vec<_> = self.named.iter().filter(may_need_one).cloned().collect();
        for (users, condition) in
            [(&in_source, ""), (&others, ", unless they log in with a certificate or a token")]
        {
            let mut names: Vec<_> =
                users.iter().take(USERS_NAMED_MAX).map(|it| excerpt(it)).collect();
            let more = users.len() - names.len();
            names.extend((more > 0).then(|| format!("and {more} more")));
            let to = self.to;
            let names = names.join(", ");
            let warning = format!("users that need a password in {to}{condition}: {names}");
            self.status.warnings.extend((!users.is_empty()).then_some(warning));
        }
        self.status.summary.users_without_password = in_source;
        Ok(())
    }
}

/// The selected topics that the target has, by name, except those on which the mirror may lack a permission.
/// They need not be verified: while requests fail, few are, and a ledger on one copy is lost with it.
async fn anchors(work: &Work, target: &mut Client) -> Result<Vec<String>, ClientError> {
    let names = work.progress.all(|name, topic| {
        let has_failed = topic.problem.as_ref().is_some_and(|problem| !problem.is_transient);
        (topic.verified.is_some() || !has_failed).then(|| name.to_owned())
    });
    let names: Vec<&str> = names.iter().flatten().map(String::as_str).collect();
    let topics = target.cluster(Some(&names), false).await?.topics;
    let mut names: Vec<_> =
        topics.into_iter().filter(|it| it.error == 0).map(|it| it.name).collect();
    names.sort_unstable();
    Ok(names)
}

/// Why a part of a pass has ended early.
enum Failure {
    Transient(ClientError),
    /// Someone has to act. It has the line for the operator.
    Permanent(String),
}

/// Describes a failure to do `action` in a cluster, which needs `permission` on that cluster.
fn failure<'a>(
    action: &'a str,
    cluster: &'a str,
    permission: &'a str,
) -> impl Fn(ClientError) -> Failure + 'a {
    move |error| {
        if error.is_transient() {
            return Failure::Transient(error);
        }
        let hint = if has_code(&error, &[ErrorCode::ClusterAuthorizationFailed]) {
            format!("; the mirror needs {permission} on that cluster")
        } else {
            String::new()
        };
        Failure::Permanent(format!("cannot {action} {cluster}: {error}{hint}"))
    }
}

/// Whether an error for one rule or quota would be the same for every other one.
fn is_general(error: &ClientError) -> bool {
    error.is_transient()
        || has_code(error, &[ErrorCode::ClusterAuthorizationFailed, ErrorCode::SecurityDisabled])
}

/// With what the names begin that a rule is for; `None` if it is for one name.
fn prefix(rule: &Acl) -> Option<&str> {
    match PatternType::from_code(rule.pattern) {
        Some(PatternType::Literal) if rule.name != WILDCARD => None,
        Some(PatternType::Prefixed) => Some(&rule.name),
        _ => Some(""),
    }
}

fn is_allow(rule: &Acl) -> bool {
    rule.permission == Permission::Allow as i8
}

/// The first of these lines, and one that counts the others, which are of this `kind`.
fn first_lines(mut lines: Vec<String>, kind: &str) -> Vec<String> {
    if lines.len() > LINES_MAX {
        let more = lines.split_off(LINES_MAX).len();
        lines.push(format!("and {}", plural(more, &format!("more {kind}"))));
    }
    lines
}
