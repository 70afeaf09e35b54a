//! Common to the two requests that change configurations: the checks before the controller is called
//! (`ConfigAdminManager.preprocess`), and the conversion of changes and results.

use std::collections::{HashMap, HashSet};

use vltava_access::{Access, Action};
use vltava_base::telemetry::logging::loggers;
use vltava_metadata::config::resource::ResourceKind;
use vltava_metadata::decide::configs::{ConfigChange, ConfigOperation, ConfigTarget};
use vltava_metadata::decide::{ControlError, RESOURCES_PER_REQUEST_MAX};
use vltava_metadata::security::Operation;
use vltava_protocol::ErrorCode;
use vltava_protocol::messages::StrBytes;

use super::control::{message, to_its_end};
use crate::context::RequestContext;

/// The resource type of a topic (`ConfigResource.Type`).
pub const TOPIC: i8 = 2;
/// The resource type of a broker.
pub const BROKER: i8 = 4;
/// The resource type of a broker's loggers (KIP-412).
pub const LOGGERS: i8 = 8;
/// The resource type of a client metrics subscription (KIP-714).
pub const CLIENT_METRICS: i8 = 16;
/// The resource type of a group (KIP-848).
pub const GROUP: i8 = 32;

/// The result of changing one resource.
type ChangeResult = Result<(), ControlError>;

/// The result for one resource, as the responses of both APIs carry it.
#[derive(Debug)]
pub struct Outcome {
    pub error_code: i16,
    pub error_message: Option<StrBytes>,
}

impl Outcome {
    fn of(verdict: ChangeResult) -> Self {
        let error = verdict.err();
        Self {
            error_code: error.as_ref().map_or(ErrorCode::None, ControlError::code).code(),
            error_message: error.as_ref().and_then(message),
        }
    }
}

/// The component that handles the change of a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    Controller(ConfigTarget),
    /// The loggers of this process.
    Loggers,
}

/// One resource of a request.
#[derive(Debug)]
pub struct RequestedChange {
    /// Type and name, as in the request.
    pub resource: (i8, String),
    /// The component that handles the change, or the error if there is none.
    pub target: Result<Target, ControlError>,
    /// Whether keys that the request does not name are reset.
    pub replaces: bool,
    /// The operation for each key; `None` if a value is missing.
    pub operations: Vec<(String, Option<Result<ConfigOperation, ControlError>>)>,
}

/// The component that handles a change of this resource. The caller must handle loggers itself.
pub fn resource_target(cx: &RequestContext, kind: i8, name: &str) -> Result<Target, ControlError> {
    let target = match kind {
        TOPIC => ConfigTarget::Topic(name.to_owned()),
        BROKER if name.is_empty() => ConfigTarget::Broker(None),
        BROKER => {
            let own = cx.node_id();
            match name.parse::<i32>() {
                Ok(id) if id == own.0 => ConfigTarget::Broker(Some(own)),
                Ok(_) => {
                    let rejected =
                        format!("Unexpected broker id, expected {own}, but received {name}");
                    return Err(ControlError::Request(rejected));
                }
                Err(_) => return Err(not_a_number(name)),
            }
        }
        CLIENT_METRICS => ConfigTarget::Resource(ResourceKind::ClientMetrics, name.to_owned()),
        GROUP => ConfigTarget::Resource(ResourceKind::Group, name.to_owned()),
        other => return Err(ControlError::Request(format!("Unknown resource type {other}"))),
    };
    Ok(Target::Controller(target))
}

fn not_a_number(name: &str) -> ControlError {
    ControlError::Request(format!("Node id must be an integer, but it is: {name}"))
}

/// Makes the changes, independently for each resource. Returns the results in order.
pub async fn execute(
    cx: &RequestContext,
    asked: Vec<RequestedChange>,
    validate_only: bool,
) -> Vec<Outcome> {
    if asked.len() > RESOURCES_PER_REQUEST_MAX {
        cx.count(ErrorCode::PolicyViolation);
        return asked.iter().map(|_| Outcome::of(Err(ControlError::TooManyResources))).collect();
    }
    let mut named: HashMap<(i8, String), usize> = HashMap::new();
    for one in &asked {
        *named.entry(one.resource.clone()).or_default() += 1;
    }
    let mut verdicts: Vec<Option<ChangeResult>> = Vec::with_capacity(asked.len());
    let mut changes = Vec::new();
    for one in asked {
        let is_repeated = named[&one.resource] > 1;
        let (_, name) = one.resource.clone();
        match checked(one, is_repeated) {
            Ok((Target::Controller(target), replaces, operations)) => {
                changes.push(ConfigChange { target, replaces, operations });
                verdicts.push(None);
            }
            Ok((Target::Loggers, _, operations)) => {
                verdicts.push(Some(change_loggers(cx, &name, &operations, validate_only)));
            }
            Err(error) => verdicts.push(Some(Err(error))),
        }
    }
    let mut decided = by_controller(cx, changes, validate_only).await.into_iter();
    let outcome = |verdict: Option<ChangeResult>| {
        let verdict = verdict.or_else(|| decided.next()).expect("a result for each change");
        if let Err(error) = &verdict {
            cx.count(error.code());
        }
        Outcome::of(verdict)
    };
    verdicts.into_iter().map(outcome).collect()
}

async fn by_controller(
    cx: &RequestContext,
    changes: Vec<ConfigChange>,
    validate_only: bool,
) -> Vec<ChangeResult> {
    if changes.is_empty() {
        return Vec::new();
    }
    let count = changes.len();
    let change = cx.access.clone().alter_configs(changes, validate_only);
    let ended = || vec![Err(ControlError::Log(ErrorCode::NotController)); count];
    to_its_end(change).await.unwrap_or_else(ended)
}

type Checked = (Target, bool, Vec<(String, ConfigOperation)>);

/// The checks that do not depend on the meaning of the keys.
fn checked(one: RequestedChange, is_repeated: bool) -> Result<Checked, ControlError> {
    let reject = |text: &str| Err(ControlError::Request(text.to_owned()));
    if is_repeated {
        return reject("Each resource must appear at most once.");
    }
    let mut keys = HashSet::new();
    if !one.operations.iter().all(|(name, _)| keys.insert(name)) {
        return reject("Error due to duplicate config keys");
    }
    let without_value = one.operations.iter().filter(|(_, operation)| operation.is_none());
    let without_value: Vec<&str> = without_value.map(|(name, _)| name.as_str()).collect();
    if !without_value.is_empty() {
        return reject(&format!("Null value not supported for : {}", without_value.join(", ")));
    }
    let target = one.target?;
    let operations = one.operations.into_iter().map(|(name, operation)| {
        Ok((name, operation.expect("those without a value were rejected")?))
    });
    Ok((target, one.replaces, operations.collect::<Result<_, ControlError>>()?))
}

/// Changes the log levels of this process (`RuntimeLoggerManager`).
fn change_loggers(
    cx: &RequestContext,
    name: &str,
    operations: &[(String, ConfigOperation)],
    validate_only: bool,
) -> ChangeResult {
    let change = cx.begin_if(!validate_only, || {
        let level = |(logger, operation): &(String, ConfigOperation)| match operation {
            ConfigOperation::Set(level) => format!("{logger}={level:.5}"),
            _ => logger.clone(),
        };
        let levels: Vec<_> = operations.iter().map(level).collect();
        Action::new("node.set-log-levels", "node", cx.node_id()).and("loggers", levels)
    });
    let verdict = set_levels(&change, name, operations, validate_only);
    change.finish(verdict.as_ref().copied().map_err(ControlError::code));
    verdict
}

fn set_levels(
    access: &Access,
    name: &str,
    operations: &[(String, ConfigOperation)],
    validate_only: bool,
) -> ChangeResult {
    access.cluster(Operation::AlterConfigs).map_err(ControlError::Denied)?;
    let own = access.node_id();
    match name.parse::<i32>() {
        Ok(id) if id == own.0 => {}
        Ok(_) => {
            let rejected = format!("Unexpected node id. Expected {own}, but received {name}");
            return Err(ControlError::Request(rejected));
        }
        Err(_) => return Err(not_a_number(name)),
    }
    let mut changes = Vec::new();
    for (logger, operation) in operations {
        let rejected = |operation: &str| {
            let text =
                format!("{operation} operation is not allowed for the BROKER_LOGGER resource");
            Err(ControlError::Request(text))
        };
        match operation {
            ConfigOperation::Set(level) => changes.push((logger.clone(), Some(level.clone()))),
            ConfigOperation::Delete => changes.push((logger.clone(), None)),
            ConfigOperation::Append(_) => return rejected("APPEND"),
            ConfigOperation::Subtract(_) => return rejected("SUBTRACT"),
        }
    }
    loggers::alter(&changes, validate_only).map_err(|error| match error {
        loggers::LoggerError::Root | loggers::LoggerError::NotOurs => {
            ControlError::Request(error.to_string())
        }
        wrong => ControlError::ConfigOperation(wrong.to_string()),
    })
}
