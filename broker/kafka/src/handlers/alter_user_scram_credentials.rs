//! `AlterUserScramCredentials` (key 51), version 0: sets and deletes the credentials of users (KIP-554).
//!
//! The client sends the salted password, never the password. A user who is named twice for one mechanism is
//! `DUPLICATE_RESOURCE`, a credential to delete that does not exist `RESOURCE_NOT_FOUND`, an empty name or
//! too few or many iterations `UNACCEPTABLE_CREDENTIAL` (`ScramControlManager`). The connections of a user
//! whose credentials change are closed, but that of the request only after its response.

use std::collections::BTreeMap;

use vltava_metadata::decide::ControlError;
use vltava_metadata::decide::security::CredentialChanges;
use vltava_metadata::security::credentials::{ITERATIONS_MAX, ITERATIONS_MIN, ScramCredential};
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use vltava_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
};
use vltava_protocol::scram::ScramMechanism;

use super::acls::text;
use super::control::to_its_end;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::AlterUserScramCredentials, 0..=0);

/// The changes to a user's credentials, or the error.
type Changes = Result<CredentialChanges, (ErrorCode, &'static str)>;

pub async fn handle(
    cx: &RequestContext,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let users = by_user(&request);
    let valid = users
        .iter()
        .filter_map(|(name, changes)| Some(((*name).to_owned(), changes.as_ref().ok()?.clone())));
    let valid: Vec<_> = valid.collect();
    let count = valid.len();
    let _open = cx.client.delay_revocation().await;
    let altered = to_its_end(cx.access.clone().alter_users(valid)).await;
    let ended = || vec![Err(ControlError::Log(ErrorCode::NotController)); count];
    let mut altered = altered.unwrap_or_else(ended).into_iter();
    let result = |(name, changes): (&str, Changes)| {
        let (code, message) = match changes {
            Err((code, message)) => (code, Some(message.to_owned())),
            Ok(_) => match altered.next().expect("a result for each user") {
                Ok(()) => (ErrorCode::None, None),
                Err(error) => (error.code(), Some(error.to_string())),
            },
        };
        cx.count(code);
        AlterUserScramCredentialsResult::default()
            .with_user(text(name))
            .with_error_code(code.code())
            .with_error_message(message.as_deref().map(text))
    };
    let results = users.into_iter().map(result).collect();
    AlterUserScramCredentialsResponse::default().with_results(results)
}

fn by_user(request: &AlterUserScramCredentialsRequest) -> BTreeMap<&str, Changes> {
    const TWICE: &str = "A user credential cannot be altered twice in the same request";
    let mut users: BTreeMap<&str, Changes> = BTreeMap::new();
    let mut add = |name, mechanism: i8, change: Result<Option<ScramCredential>, _>| {
        let user = users.entry(name).or_insert_with(|| Ok(CredentialChanges::with_capacity(1)));
        let Ok(changes) = user else { return };
        let rejection = match (ScramMechanism::from_code(mechanism), change) {
            (None, _) => (ErrorCode::UnsupportedSaslMechanism, "Unknown SCRAM mechanism"),
            (_, Err(rejection)) => rejection,
            (Some(mechanism), Ok(change)) if changes.iter().all(|(it, _)| *it != mechanism) => {
                changes.push((mechanism, change));
                return;
            }
            _ => (ErrorCode::DuplicateResource, TWICE),
        };
        *user = Err(rejection);
    };
    for deletion in &request.deletions {
        add(&*deletion.name, deletion.mechanism, Ok(None));
    }
    for new in &request.upsertions {
        let unacceptable = |text| Err((ErrorCode::UnacceptableCredential, text));
        let iterations = u32::try_from(new.iterations).unwrap_or(0);
        let credential = |mechanism| {
            ScramCredential::new(mechanism, &new.salted_password, new.salt.to_vec(), iterations)
        };
        let change = if new.name.is_empty() {
            unacceptable("Username must not be empty")
        } else if iterations < ITERATIONS_MIN {
            unacceptable("Too few iterations")
        } else if iterations > ITERATIONS_MAX {
            unacceptable("Too many iterations")
        } else {
            Ok(ScramMechanism::from_code(new.mechanism).map(credential))
        };
        add(&*new.name, new.mechanism, change);
    }
    users
}
