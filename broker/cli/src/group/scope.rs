//! Looks up the partitions that a command applies to.

use vltava_client::group::protocol::Partitions;
pub(super) use vltava_client::group::scope::Scope;
use vltava_client::{Client, ClientError};

use crate::CommandError;

/// The partitions of all scopes together. A missing one is an error.
pub(super) async fn resolve(
    client: &mut Client,
    scopes: &[Scope],
) -> Result<Partitions, CommandError> {
    let mut resolved = Partitions::new();
    for scope in scopes {
        let topic = client.topic(&scope.topic, false).await?;
        let all: Vec<_> = topic.partitions.iter().map(|one| one.index).collect();
        scope.select(&all, &mut resolved).map_err(ClientError::Missing)?;
    }
    Ok(resolved)
}
