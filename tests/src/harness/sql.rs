//! Sends statements to `POST /sql`, and reads the reports of their pipelines.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::{Tested, http, until};

/// A user at the admin listener of one node.
#[derive(Clone, Debug)]
pub struct Sql {
    admin: String,
    credentials: Option<String>,
}

impl Sql {
    pub fn at(admin: &str) -> Self {
        Self { admin: admin.to_owned(), credentials: None }
    }

    #[must_use]
    pub fn logged_in(self, user: &str, password: &str) -> Self {
        let credentials = format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
        Self { credentials: Some(credentials), ..self }
    }

    /// Logs in with a token of the identity provider.
    #[must_use]
    pub fn with_token(self, token: &str) -> Self {
        Self { credentials: Some(format!("Bearer {token}")), ..self }
    }

    /// Sends a request to any page of the listener.
    pub fn request(&self, line: &str, body: &str) -> Tested<http::Response> {
        http::request(&self.admin, line, &self.headers(), body)
    }

    /// Sends a statement, and does not wait for the response.
    pub fn begin(&self, text: &str) -> Tested<http::Stream> {
        let mut headers = self.headers();
        headers.push(("transfer-encoding", "chunked"));
        let mut stream = http::Stream::open(&self.admin, "POST /sql", &headers)?;
        stream.send(&json!({ "sql": text }).to_string())?;
        stream.send("")?;
        Ok(stream)
    }

    fn headers(&self) -> Vec<(&str, &str)> {
        let mut headers = vec![("content-type", "application/json")];
        headers.extend(self.credentials.as_deref().map(|it| ("authorization", it)));
        headers
    }

    /// The last line of the response to a statement. `confirmed` is from an earlier one, and also accepts a
    /// loss of history.
    pub fn send(&self, text: &str, confirmed: &Value) -> Tested<Value> {
        let mut body = json!({ "sql": text, "confirmed": confirmed });
        if confirmed["token"].as_str().is_some_and(|token| token.ends_with("-loses-history")) {
            body["accept_loss"] = true.into();
        }
        let body = self.request("POST /sql", &body.to_string())?.body;
        let last = body.lines().rfind(|line| !line.is_empty()).unwrap_or_default();
        serde_json::from_str(last).map_err(|_| format!("{text}: {body}").into())
    }

    /// Runs a statement that must succeed. Confirms a replacement, and returns the sentences of its preview.
    pub fn run(&self, text: &str) -> Tested<String> {
        // A statement reads the schemas of its topics, and the registry may be between two leaders.
        let send = |confirmed: &Value| {
            until("the schema registry is available", || {
                let last = self.send(text, confirmed)?;
                let error = last["error"].to_string();
                Ok((!error.contains("The schema registry is not available")).then_some(last))
            })
        };
        let mut last = send(&Value::Null)?;
        let mut preview = String::new();
        if let Some(confirm) = last.get("confirm").cloned() {
            (last, preview) = (send(&confirm["confirmed"])?, confirm["changes"].to_string());
        }
        last.get("end").map(|_| preview).ok_or_else(|| format!("{text}: {last}").into())
    }

    /// Checks that a statement fails, with an error that contains `expected`.
    pub fn reject(&self, text: &str, expected: &str) -> Tested {
        let last = self.send(text, &Value::Null)?;
        let is_expected =
            last.get("error").is_some_and(|error| error.to_string().contains(expected));
        is_expected.then_some(()).ok_or_else(|| format!("{text}: no {expected:?} in {last}").into())
    }

    /// The report on a pipeline from all nodes; null if there is none.
    pub fn report(&self, pipeline: &str) -> Tested<Value> {
        let response = self.request(&format!("GET /pipelines/{pipeline}"), "")?;
        if response.status == 404 { Ok(Value::Null) } else { response.json() }
    }

    /// Whether a pipeline runs with this text, and no rebuild of it is in progress.
    pub fn runs(&self, pipeline: &str, text: &str) -> Tested<bool> {
        let report = self.report(pipeline)?;
        let statement = &report["statement"];
        Ok(report["state"] == "running"
            && statement["text"] == text
            && statement["rebuild"].is_null())
    }
}
