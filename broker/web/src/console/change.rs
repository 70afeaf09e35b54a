//! How the console changes the cluster: first a preview, then the same request again, confirmed.
//!
//! ```text
//! POST {"change": …}                      ──> effects, warnings, command, token        nothing has changed
//! POST {"change": …, "token": …, "name": …} ──> the same, with "done": true
//! ```
//!
//! **Invariant:** a change is applied only if it still has the effects that the user has seen. It runs
//! through `Access`, so it needs the permissions and gets the audit event of the same change from a Kafka
//! client.

use axum::Json;
use axum::extract::rejection::JsonRejection;
use axum::routing::MethodRouter;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use vltava_findings::text::printable;
use vltava_protocol::ids::TopicId;

use super::context::{ConsoleState, RequestContext};
use super::error::ApiError;
use crate::http::routing::post;

/// A change that a user can make from a page.
pub(super) trait Change: DeserializeOwned + Send + Sync + 'static {
    /// Checks the user's permissions and the fields, and describes the effects. Changes nothing.
    fn preview(
        &self,
        cx: &RequestContext,
    ) -> impl Future<Output = Result<Preview, ApiError>> + Send;

    /// Applies the change. Only called after a successful preview in the same request.
    fn apply(&self, cx: &RequestContext) -> impl Future<Output = Result<(), ApiError>> + Send;

    /// The topics that it changes. A confirmation does not apply to new topics of these names.
    fn topics(&self) -> Vec<&str> {
        Vec::new()
    }
}

/// What a change will do. It must not contain secrets.
#[derive(Debug, Default, Serialize)]
pub(super) struct Preview {
    /// If these differ when the user confirms, nothing is applied.
    pub(super) effects: Vec<Effect>,
    /// Sentences about consequences. They may contain figures that change all the time.
    pub(super) warnings: Vec<String>,
    /// The `vltava` command that does the same.
    pub(super) command: String,
    /// The name that the user must type, if the change cannot be undone.
    pub(super) confirm_name: Option<String>,
}

/// One thing that changes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(super) struct Effect {
    pub(super) subject: String,
    /// None if the subject is new.
    pub(super) before: Option<String>,
    /// None if the subject is removed.
    pub(super) after: Option<String>,
}

impl Effect {
    pub(super) fn added(subject: impl Into<String>, after: impl Into<String>) -> Self {
        Self { subject: subject.into(), before: None, after: Some(after.into()) }
    }

    pub(super) fn changed(
        subject: impl Into<String>,
        before: impl Into<String>,
        after: impl Into<String>,
    ) -> Self {
        Self { subject: subject.into(), before: Some(before.into()), after: Some(after.into()) }
    }

    pub(super) fn removed(subject: impl Into<String>, before: impl Into<String>) -> Self {
        Self { subject: subject.into(), before: Some(before.into()), after: None }
    }
}

#[derive(Deserialize)]
struct ChangeRequest<C> {
    change: C,
    /// The token of the preview that the user has confirmed; none to get a preview.
    token: Option<String>,
    /// What the user has typed for [`Preview::confirm_name`].
    name: Option<String>,
}

#[derive(Serialize)]
struct ChangeResponse {
    #[serde(flatten)]
    preview: Preview,
    token: String,
    done: bool,
}

/// The handler of `POST /console/api/changes/NAME`.
pub(super) fn route<C: Change>() -> MethodRouter<ConsoleState> {
    post(respond::<C>)
}

async fn respond<C: Change>(
    cx: RequestContext,
    request: Result<Json<ChangeRequest<C>>, JsonRejection>,
) -> Result<Json<ChangeResponse>, ApiError> {
    cx.check_changes()?;
    let Json(ChangeRequest { change, token, name }) = request?;
    let preview = change.preview(&cx).await?;
    let topics = topic_ids(&cx, &change.topics());
    if let Some(token) = &token {
        preview.check_confirmation(&topics, token, name.as_deref())?;
        let result = change.apply(&cx).await;
        log(&cx, &preview, result.as_ref().err());
        result?;
    }
    Ok(Json(ChangeResponse { token: preview.token(&topics), done: token.is_some(), preview }))
}

fn topic_ids(cx: &RequestContext, names: &[&str]) -> Vec<TopicId> {
    let metadata = cx.access().metadata();
    names.iter().filter_map(|name| metadata.visible_topic(name).map(|topic| topic.id)).collect()
}

impl Preview {
    /// A hash of the effects and their topics. It is no credential: it only detects that they have changed.
    fn token(&self, topics: &[TopicId]) -> String {
        let effects = serde_json::to_vec(&(&self.effects, topics)).expect("strings are valid JSON");
        URL_SAFE_NO_PAD.encode(Sha256::digest(effects))
    }

    fn check_confirmation(
        &self,
        topics: &[TopicId],
        token: &str,
        name: Option<&str>,
    ) -> Result<(), ApiError> {
        if token != self.token(topics) {
            let error = "The cluster has changed since this preview. Nothing was applied.";
            return Err(ApiError::Conflict(error.to_owned()));
        }
        match self.confirm_name.as_deref() {
            Some(expected) if name != Some(expected) => {
                Err(ApiError::field("confirm_name", "Type the name exactly as it is shown."))
            }
            _ => Ok(()),
        }
    }
}

/// Logs the subject only: a command may contain a record.
fn log(cx: &RequestContext, preview: &Preview, error: Option<&ApiError>) {
    let by = &cx.access().caller().principal;
    let subject = printable(preview.effects.first().map_or("", |it| &it.subject));
    if let Some(error) = error {
        tracing::warn!(%by, subject, ?error, "cannot apply a change from the console");
    } else {
        tracing::info!(%by, subject, "applied a change from the console");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confirmation_is_rejected_if_its_topic_was_created_again() {
        let preview = Preview::default();
        let old = [TopicId::from_bits(1)];
        let new = [TopicId::from_bits(2)];
        let token = preview.token(&old);
        assert_eq!(preview.check_confirmation(&old, &token, None), Ok(()));
        assert!(matches!(
            preview.check_confirmation(&new, &token, None),
            Err(ApiError::Conflict(_))
        ));
    }
}
