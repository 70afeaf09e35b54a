//! Audits attempts to change something.
//!
//! A [`Change`] is an [`Access`] that notes which rule has decided each of its checks. So an event names the
//! rules that were really used, and no code states the permissions of a change a second time.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;
use vltava_metadata::audit::{Event, Kind, Outcome};
use vltava_metadata::decide::{ControlError, RESOURCES_PER_REQUEST_MAX};
use vltava_metadata::limits::Exceeded;
use vltava_metadata::security::{Operation, Resource};
use vltava_node::audit::{Limits, details};
use vltava_node::controller::Controller;
use vltava_protocol::error_code::ErrorCode;

use super::Access;
use super::actions::Action;

/// Delayed requests poll. If they slept until the end of a debt, all of them would start at the same time.
const RECHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A delayed request is reported again each minute, because the statistics forget older reports.
const CHECKS_PER_REPORT: u64 = 300;

/// For changes that are not in the metadata log.
const MADE: Limits = Limits { individual_events: 100, keys: 10_000, per_user: usize::MAX };
/// For those that some clients make all the time.
const ROUTINE: Limits = Limits { individual_events: 10, ..MADE };
/// For those of a user who has used up the budget of the action.
const SUMMARIZED: Limits = Limits { individual_events: 0, ..MADE };
/// For attempts that anybody can make.
const REJECTED: Limits = Limits { individual_events: 10, keys: 200, per_user: 300 };
/// The most rules in an event.
const RULES_MAX: usize = 8;

/// An attempt to change something. Check its permissions through it, and then finish it. If it is dropped,
/// its result is audited as unknown: a client cannot avoid the audit log by closing its connection.
#[derive(Debug)]
pub struct Change {
    access: Access,
    /// `None` if it is not audited, or no longer.
    event: Option<Box<Event>>,
    is_routine: bool,
    /// The size of its event, once a change of the metadata is submitted to the controller.
    submitted_bytes: Option<usize>,
}

/// What has happened to a change so far.
#[derive(Debug, Default)]
pub(super) struct Trail {
    /// The rules that have decided its checks.
    rules: Mutex<Rules>,
    /// See [`Access::note_accepted`].
    is_accepted: AtomicBool,
}

#[derive(Debug, Default)]
struct Rules {
    allowing: Vec<String>,
    denying: Option<String>,
}

impl Trail {
    pub(super) fn note(&self, is_allowed: bool, rule: String) {
        let mut rules = self.rules.lock();
        if !is_allowed {
            rules.denying = Some(rule);
        } else if rules.allowing.len() < RULES_MAX && !rules.allowing.contains(&rule) {
            rules.allowing.push(rule);
        }
    }
}

impl Access {
    /// Whether this caller's changes are audited.
    pub fn is_audited(&self) -> bool {
        self.node.audit.is_enabled() && !self.caller.is_system()
    }

    /// Begins a change. `describe` is only called if it is audited.
    pub fn begin(&self, describe: impl FnOnce() -> Action) -> Change {
        self.begin_if(true, describe)
    }

    /// Like [`Access::begin`], but only audits if `is_change`: a request may just validate.
    pub fn begin_if(&self, is_change: bool, describe: impl FnOnce() -> Action) -> Change {
        let audit = &self.node.audit;
        if !is_change || !self.is_audited() {
            return Change {
                access: self.clone(),
                event: None,
                is_routine: false,
                submitted_bytes: None,
            };
        }
        let Action { name, resource, details, is_routine } = describe();
        let event = Event {
            user: Some(self.caller.principal.to_string()),
            address: Some(self.caller.host.to_canonical()),
            details: details::members(details),
            ..audit.event(Kind::Change, name, resource)
        };
        let access = Self { trail: Some(Arc::default()), ..self.clone() };
        Change { access, event: Some(Box::new(event)), is_routine, submitted_bytes: None }
    }

    /// Notes that a leader or a coordinator has accepted the change that this value belongs to, if any. The
    /// change may then take effect although that leader or coordinator fails.
    pub fn note_accepted(&self) {
        if let Some(trail) = &self.trail {
            trail.is_accepted.store(true, Ordering::Relaxed);
        }
    }

    /// Waits until the caller is within its quota of audit events. Changes through this value then wait no
    /// more, so a request can call this before it takes a thread or starts a task. Cancel-safe.
    pub async fn admit_changes(&mut self) {
        self.wait_for_audit_quota().await;
        self.is_admitted = true;
    }

    /// Call this before the permissions for a change of the metadata are checked: they may be revoked during
    /// the wait.
    pub async fn wait_for_audit_quota(&self) {
        let mut checks = 0_u64;
        while let Some(exceeded) = self.exceeded_audit_limit() {
            if checks.is_multiple_of(CHECKS_PER_REPORT) {
                self.node.limits.reject(exceeded);
            }
            checks += 1;
            tokio::time::sleep(RECHECK_INTERVAL).await;
        }
    }

    /// The limit of the audit log for which the caller's changes of the metadata must wait.
    pub(super) fn exceeded_audit_limit(&self) -> Option<Exceeded> {
        if self.is_admitted || !self.is_audited() {
            return None;
        }
        let user = self.user_with_audit_limit()?;
        self.node.audit.quota.exceeded(user, &self.node.metadata.image().audit)
    }

    /// Makes the changes of the metadata that `may` allows, and audits all unless `validate_only`. `change`
    /// must make one change of the metadata, whose last decisions are those on the items. The results are in
    /// the order of `items`.
    ///
    /// With more than [`RESOURCES_PER_REQUEST_MAX`] items, nothing is changed: each takes kilobytes until the
    /// commit, but may take less than ten bytes in a request.
    pub(super) async fn change_each<T, R>(
        &self,
        items: Vec<T>,
        validate_only: bool,
        describe: impl Fn(&T) -> Action,
        may: impl Fn(&Self, &T) -> Result<(), ErrorCode>,
        change: impl AsyncFnOnce(Controller, Vec<T>) -> Vec<Result<R, ControlError>>,
    ) -> Vec<Result<R, ControlError>> {
        if items.len() > RESOURCES_PER_REQUEST_MAX {
            let principal = &self.caller.principal;
            let count = items.len();
            let max = RESOURCES_PER_REQUEST_MAX;
            tracing::warn!(%principal, count, max, "cannot make so many changes in one request");
            let reject = |item: T| {
                let attempt = self.begin_if(!validate_only, || describe(&item));
                let attempt = attempt.allowed_by(|access| may(access, &item))?;
                attempt.finish(Err(ErrorCode::PolicyViolation));
                Err(ControlError::TooManyResources)
            };
            return items.into_iter().map(reject).collect();
        }
        if !validate_only && !items.is_empty() {
            self.wait_for_audit_quota().await;
        }
        let mut verdicts = Vec::new();
        let mut allowed = Vec::new();
        let mut begun = Vec::new();
        for item in items {
            let attempt = self.begin_if(!validate_only, || describe(&item));
            let verdict = may(&attempt, &item);
            verdicts.push(verdict);
            if verdict.is_ok() {
                allowed.push(item);
                begun.push(attempt);
            } else {
                attempt.finish(verdict);
            }
        }
        let events = begun.iter_mut().filter_map(Change::submit).collect();
        let (controller, is_in_metadata) = self.controller_for(events);
        let mut results = change(controller, allowed).await.into_iter().zip(begun);
        let result = |verdict: Result<(), ErrorCode>| {
            verdict.map_err(ControlError::Denied)?;
            let (result, attempt) = results.next().expect("each change has a result");
            attempt.finish_commit(&result, is_in_metadata);
            result
        };
        verdicts.into_iter().map(result).collect()
    }

    /// The controller that commits these events, and whether it does. While the outbox is full, an
    /// administrator's events go through the queue of this node. Other users have already waited for room.
    fn controller_for(&self, events: Vec<Event>) -> (Controller, bool) {
        let has_room =
            !self.node.metadata.image().audit.is_full() || self.user_with_audit_limit().is_some();
        (self.controller().auditing(if has_room { events } else { Vec::new() }), has_room)
    }

    /// The caller's name, if its events are limited. Those of an administrator are not, so that it can always
    /// change the ACLs and the settings of the cluster.
    fn user_with_audit_limit(&self) -> Option<&str> {
        let user = self.limited()?.user;
        let metadata = self.metadata();
        let is_administrator = metadata.may(Operation::Alter, Resource::Cluster)
            || metadata.may(Operation::AlterConfigs, Resource::Cluster);
        (!is_administrator).then_some(user)
    }
}

impl Change {
    /// Adds a detail that was not known at the beginning.
    pub fn add<T: Into<Value>>(&mut self, key: &str, value: impl FnOnce() -> T) {
        if let Some(event) = &mut self.event {
            event.details.insert(key.to_owned(), value().into());
        }
    }

    /// Checks the permissions, and ends the change if one is missing.
    pub(super) fn allowed_by(
        self,
        may: impl FnOnce(&Access) -> Result<(), ErrorCode>,
    ) -> Result<Self, ControlError> {
        let Err(code) = may(&self) else { return Ok(self) };
        self.finish(Err(code));
        Err(ControlError::Denied(code))
    }

    /// Ends the change with Kafka's error code.
    pub fn finish(mut self, result: Result<(), ErrorCode>) {
        let trail = self.access.trail.as_ref();
        let is_accepted = trail.is_some_and(|trail| trail.is_accepted.load(Ordering::Relaxed));
        let outcome = result.map_or_else(|code| outcome_of(code, is_accepted), |()| Outcome::Ok);
        self.report(outcome, result.err().map(ErrorCode::name));
    }

    /// Ends a change that has no code of Kafka's. `error` is a name: a message might quote a secret.
    pub fn finish_as(mut self, outcome: Outcome, error: Option<&str>) {
        self.report(outcome, error);
    }

    /// Whether one of its checks has found a permission missing.
    pub fn has_denial(&self) -> bool {
        self.access.trail.as_ref().is_some_and(|trail| trail.rules.lock().denying.is_some())
    }

    /// Ends an attempt that turned out to be no change, such as a preview.
    pub fn discard(&mut self) {
        self.event = None;
    }

    /// Makes one change of the metadata, whose last decision is that on this change, and finishes it.
    pub async fn commit<R>(
        &mut self,
        change: impl AsyncFnOnce(Controller) -> Result<R, ControlError>,
    ) -> Result<R, ControlError> {
        let events = self.submit().into_iter().collect();
        let (controller, is_in_metadata) = self.controller_for(events);
        let result = change(controller).await;
        let finished = Self {
            access: self.access.clone(),
            event: self.event.take(),
            is_routine: false,
            submitted_bytes: self.submitted_bytes,
        };
        finished.finish_commit(&result, is_in_metadata);
        result
    }

    /// Returns the event for the success of a change of the metadata, and charges it to the caller's quota.
    fn submit(&mut self) -> Option<Event> {
        let event = self.completed(Event::clone(self.event.as_ref()?), Outcome::Ok, None);
        let bytes = event.encode().len();
        self.submitted_bytes = Some(bytes);
        if let Some(user) = self.access.user_with_audit_limit() {
            self.access.node.audit.quota.charge(user, bytes as f64);
        }
        Some(event)
    }

    pub(super) fn finish_commit<R>(
        mut self,
        result: &Result<R, ControlError>,
        is_in_metadata: bool,
    ) {
        match result {
            Ok(_) if is_in_metadata => self.discard(),
            Ok(_) => self.finish(Ok(())),
            // The records may be in the log, and then the event of their success follows.
            Err(error @ (ControlError::Log(_) | ControlError::Follow(_))) => {
                self.finish_as(Outcome::Unknown, Some(error.code().name()));
            }
            Err(error) => self.finish(Err(error.code())),
        }
    }

    fn completed(&self, event: Event, result: Outcome, error: Option<&str>) -> Event {
        let rules = self.access.trail.as_ref().map(|trail| {
            let rules = trail.rules.lock();
            match result {
                Outcome::Denied => rules.denying.iter().cloned().collect(),
                _ => rules.allowing.clone(),
            }
        });
        let error = error.map(str::to_owned);
        let rules = rules.unwrap_or_default();
        let details = details::limited(event.details, result);
        Event { result, error, rules, details, ..event }
    }

    fn report(&mut self, result: Outcome, error: Option<&str>) {
        let Some(event) = self.event.take() else { return };
        let audit = &self.access.node.audit;
        // The metadata log may have an event with the first id.
        let event = self.completed(Event { id: audit.new_id(), ..*event }, result, error);
        let is_made = matches!(result, Outcome::Ok | Outcome::Unknown);
        let user = self.access.user_with_audit_limit();
        if is_made && self.submitted_bytes.is_some() {
            // A summary would let a user hide a statement or a setting behind a flood.
            audit.enqueue(event);
            return;
        }
        if let Some((user, bytes)) = user.zip(self.submitted_bytes) {
            audit.quota.charge(user, -(bytes as f64));
        }
        let charged = user.filter(|_| is_made);
        let is_summarized =
            charged.is_some_and(|user| audit.budgets.is_used_up(user, &event.action));
        let limits = match result {
            Outcome::Denied | Outcome::Failed => REJECTED,
            _ if is_summarized => SUMMARIZED,
            _ if self.is_routine => ROUTINE,
            _ => MADE,
        };
        let category = (Kind::Change, &event.user, &event.action, result, is_summarized);
        let key = (category, event.address, &event.resource, error);
        audit.report(&key, &category, limits, || {
            if let Some(user) = charged.filter(|_| !is_summarized) {
                audit.budgets.charge(user, &event.action, event.encode().len());
            }
            Some(event.clone())
        });
    }
}

impl Deref for Change {
    type Target = Access;

    fn deref(&self) -> &Access {
        &self.access
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        self.report(Outcome::Unknown, None);
    }
}

/// What an error says about a change.
fn outcome_of(code: ErrorCode, is_accepted: bool) -> Outcome {
    match code {
        ErrorCode::RequestTimedOut | ErrorCode::KafkaStorageError => Outcome::Unknown,
        // A leader or a coordinator also responds with these if it fails after it has appended the change.
        ErrorCode::NotLeaderOrFollower
        | ErrorCode::NotCoordinator
        | ErrorCode::CoordinatorNotAvailable
            if is_accepted =>
        {
            Outcome::Unknown
        }
        ErrorCode::ClusterAuthorizationFailed
        | ErrorCode::TopicAuthorizationFailed
        | ErrorCode::GroupAuthorizationFailed
        | ErrorCode::TransactionalIdAuthorizationFailed => Outcome::Denied,
        _ => Outcome::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_whose_leader_has_failed_is_not_audited_as_failed() {
        for (code, expected) in [
            (ErrorCode::NotLeaderOrFollower, Outcome::Unknown),
            (ErrorCode::NotCoordinator, Outcome::Unknown),
            (ErrorCode::NonEmptyGroup, Outcome::Failed),
            (ErrorCode::GroupAuthorizationFailed, Outcome::Denied),
        ] {
            assert_eq!(outcome_of(code, true), expected, "{code}");
        }
    }

    #[test]
    fn request_to_the_wrong_node_is_audited_as_failed() {
        for (code, expected) in [
            (ErrorCode::NotLeaderOrFollower, Outcome::Failed),
            (ErrorCode::NotCoordinator, Outcome::Failed),
            (ErrorCode::CoordinatorNotAvailable, Outcome::Failed),
            (ErrorCode::RequestTimedOut, Outcome::Unknown),
        ] {
            assert_eq!(outcome_of(code, false), expected, "{code}");
        }
    }
}
