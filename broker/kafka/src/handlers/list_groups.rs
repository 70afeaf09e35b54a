//! `ListGroups` (key 16), versions 0-5: the groups that this node coordinates.
//!
//! From version 4, the response includes the groups' states, and the request can filter by state (KIP-518).
//! From version 5, the same holds for types (KIP-848). A node that is still loading some of its groups
//! returns an error instead of an incomplete list (`GroupCoordinatorService.listGroups`).

use vltava_coordinator::group::request::{ListFilter, NameFilter};
use vltava_coordinator::group::response;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::messages::list_groups_response::ListedGroup;
use vltava_protocol::messages::{ListGroupsRequest, ListGroupsResponse};

use super::groups::text;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::ListGroups, 0..=5);

pub async fn handle(cx: &RequestContext, request: ListGroupsRequest) -> ListGroupsResponse {
    let filter = ListFilter {
        states: NameFilter::new(&request.states_filter),
        types: NameFilter::new(&request.types_filter),
    };
    match cx.list_groups(&filter) {
        Ok(groups) => {
            ListGroupsResponse::default().with_groups(groups.iter().map(encode).collect())
        }
        Err(code) => {
            cx.count(code);
            ListGroupsResponse::default().with_error_code(code.code())
        }
    }
}

fn encode(group: &response::ListedGroup) -> ListedGroup {
    ListedGroup::default()
        .with_group_id(text(&group.group_id).into())
        .with_protocol_type(text(&group.protocol_type))
        .with_group_state(text(group.state))
        .with_group_type(text(group.group_type))
}
