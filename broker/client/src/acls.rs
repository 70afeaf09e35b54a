//! Lists, creates and deletes ACL rules, and lists the users that have a password.

use vltava_protocol::messages::create_acls_request::AclCreation;
use vltava_protocol::messages::delete_acls_request::DeleteAclsFilter;
use vltava_protocol::messages::delete_acls_response::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl,
};
use vltava_protocol::messages::{
    CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest, DescribeUserScramCredentialsRequest,
};

use super::connection::Versions;
use super::{Client, ClientError, text};

/// The code that matches every resource type, pattern type, operation or permission in a filter.
pub const ANY: i8 = 1;
const VERSIONS: Versions = Versions::of(1, 3);

/// A rule as a broker has it, with Kafka's codes. Another broker may have codes that we do not know.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Acl {
    pub resource: i8,
    pub pattern: i8,
    pub name: String,
    pub principal: String,
    pub host: String,
    pub operation: i8,
    pub permission: i8,
}

impl Client {
    /// All rules of the cluster.
    pub async fn acls(&mut self) -> Result<Vec<Acl>, ClientError> {
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(ANY)
            .with_resource_name_filter(None)
            .with_pattern_type_filter(ANY)
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(ANY);
        let response = self.ask(VERSIONS, |_| request).await?;
        ClientError::check(what, response.error_code, response.error_message.as_ref())?;
        let rules = response.resources.iter().flat_map(|resource| {
            resource.acls.iter().map(|acl| Acl {
                resource: resource.resource_type,
                pattern: resource.pattern_type,
                name: resource.resource_name.to_string(),
                principal: acl.principal.to_string(),
                host: acl.host.to_string(),
                operation: acl.operation,
                permission: acl.permission_type,
            })
        });
        Ok(rules.collect())
    }

    /// Creates rules, unless they exist. Returns the result of each.
    pub async fn create_acls(
        &mut self,
        rules: &[Acl],
    ) -> Result<Vec<Result<(), ClientError>>, ClientError> {
        let creation = |rule: &Acl| {
            AclCreation::default()
                .with_resource_type(rule.resource)
                .with_resource_name(text(&rule.name))
                .with_resource_pattern_type(rule.pattern)
                .with_principal(text(&rule.principal))
                .with_host(text(&rule.host))
                .with_operation(rule.operation)
                .with_permission_type(rule.permission)
        };
        let creations = rules.iter().map(creation).collect();
        let request = CreateAclsRequest::default().with_creations(creations);
        let results = self.ask(VERSIONS, |_| request).await?.results;
        if results.len() != rules.len() {
            return Err(self.silence("a rule"));
        }
        let checked = results.iter();
        Ok(checked
            .map(|it| ClientError::check(what, it.error_code, it.error_message.as_ref()))
            .collect())
    }

    /// Deletes the rules that equal the filters, whose codes may be [`ANY`]. Returns those of each filter.
    pub async fn delete_acls(
        &mut self,
        filters: &[Acl],
    ) -> Result<Vec<Result<Vec<Acl>, ClientError>>, ClientError> {
        let filter = |rule: &Acl| {
            DeleteAclsFilter::default()
                .with_resource_type_filter(rule.resource)
                .with_resource_name_filter(Some(text(&rule.name)))
                .with_pattern_type_filter(rule.pattern)
                .with_principal_filter(Some(text(&rule.principal)))
                .with_host_filter(Some(text(&rule.host)))
                .with_operation(rule.operation)
                .with_permission_type(rule.permission)
        };
        let request =
            DeleteAclsRequest::default().with_filters(filters.iter().map(filter).collect());
        let results = self.ask(VERSIONS, |_| request).await?.filter_results;
        if results.len() != filters.len() {
            return Err(self.silence("a rule"));
        }
        let deleted = |rule: &DeleteAclsMatchingAcl| {
            ClientError::check(what, rule.error_code, rule.error_message.as_ref())?;
            Ok(Acl {
                resource: rule.resource_type,
                pattern: rule.pattern_type,
                name: rule.resource_name.to_string(),
                principal: rule.principal.to_string(),
                host: rule.host.to_string(),
                operation: rule.operation,
                permission: rule.permission_type,
            })
        };
        let of_filter = |result: &DeleteAclsFilterResult| {
            ClientError::check(what, result.error_code, result.error_message.as_ref())?;
            result.matching_acls.iter().map(deleted).collect()
        };
        Ok(results.iter().map(of_filter).collect())
    }

    /// The names of the users that have SCRAM credentials.
    pub async fn user_names(&mut self) -> Result<Vec<String>, ClientError> {
        let request = DescribeUserScramCredentialsRequest::default().with_users(None);
        let response = self.ask(Versions::of(0, 0), |_| request).await?;
        let what = || "users".to_owned();
        ClientError::check(what, response.error_code, response.error_message.as_ref())?;
        Ok(response.results.iter().map(|user| user.user.to_string()).collect())
    }
}

fn what() -> String {
    "access rules".to_owned()
}
