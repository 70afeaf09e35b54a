//! `DescribeUserScramCredentials` (key 50), version 0: the users, with mechanisms and iterations (KIP-554).
//!
//! No users named means all. One that is named twice is `DUPLICATE_RESOURCE`, an unknown one
//! `RESOURCE_NOT_FOUND` (`ScramImage.describe`).

use std::collections::BTreeMap;

use vltava_metadata::security::credentials::User;
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use vltava_protocol::messages::{
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};

use super::acls::text;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::DescribeUserScramCredentials, 0..=0);

pub async fn handle(
    cx: &RequestContext,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let metadata = cx.metadata();
    let image = match metadata.image(Operation::Describe, Resource::Cluster) {
        Ok(image) => image,
        Err(code) => {
            cx.count(code);
            return DescribeUserScramCredentialsResponse::default().with_error_code(code.code());
        }
    };
    let asked = request.users.filter(|users| !users.is_empty());
    let results = match asked {
        None => image.users.iter().map(|(name, user)| describe(name, user)).collect(),
        Some(asked) => {
            let mut times = BTreeMap::<&str, usize>::new();
            for user in &asked {
                *times.entry(&user.name).or_default() += 1;
            }
            let response_to = |(name, times): (&str, usize)| match image.users.get(name) {
                _ if times > 1 => reject(
                    name,
                    ErrorCode::DuplicateResource,
                    "Cannot describe SCRAM credentials for the same user twice in a single request",
                ),
                Some(user) => describe(name, user),
                None => reject(
                    name,
                    ErrorCode::ResourceNotFound,
                    "Attempt to describe a user credential that does not exist",
                ),
            };
            times.into_iter().map(response_to).collect()
        }
    };
    DescribeUserScramCredentialsResponse::default().with_error_message(None).with_results(results)
}

fn describe(name: &str, user: &User) -> DescribeUserScramCredentialsResult {
    let infos = user.credentials.iter().map(|(mechanism, credential)| {
        CredentialInfo::default()
            .with_mechanism(*mechanism as i8)
            .with_iterations(credential.iterations as i32)
    });
    DescribeUserScramCredentialsResult::default()
        .with_user(text(name))
        .with_error_message(None)
        .with_credential_infos(infos.collect())
}

fn reject(name: &str, code: ErrorCode, message: &str) -> DescribeUserScramCredentialsResult {
    DescribeUserScramCredentialsResult::default()
        .with_user(text(name))
        .with_error_code(code.code())
        .with_error_message(Some(text(message)))
}
