//! The pages and the changes of the console, over HTTP.
//!
//! The test of a change applies it, runs the command of its preview on a twin (another name, or another
//! [`Console`]), and compares the results. It also checks the audit event, and that a guest is rejected.

mod alerts;
mod charts;
mod coordinators;
mod groups;
mod records;
mod schemas;
mod security;
mod streams_groups;
mod topics;

use std::time::Duration;

use serde_json::{Value, json};
use vltava_client::security::ClientSecurity;
use vltava_metadata::audit::Event;
use vltava_metadata::shell::word;
use vltava_tests::harness::http::Response;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Broker, BrokerOptions, Fixture, Shared, Suite, Tested, audit, process, requests, until,
};

use crate::suite::BINARY;

/// The password of every guest, and of the users that a command adds.
const PASSWORD: &str = "pencil";
/// How long a command may take.
const COMMAND_DEADLINE: Duration = Duration::from_mins(1);

pub(super) fn add(suite: &mut Suite) {
    let console = Shared::new(4, Console::start);
    suite.add_with(&console, page_needs_a_valid_login).takes(1, 30);
    alerts::add(suite, &console);
    charts::add(suite, &console);
    coordinators::add(suite, &console);
    groups::add(suite, &console);
    records::add(suite, &console);
    schemas::add(suite, &console);
    security::add(suite, &console);
    streams_groups::add(suite);
    topics::add(suite, &console);
}

/// A secured broker with an audit log. Clients of [`Broker::bootstrap`] may do everything without a login.
struct Console {
    broker: Broker,
}

/// A user of the console.
struct Visitor {
    /// Without `User:`.
    name: String,
    /// Sends this user's requests and statements.
    sql: Sql,
}

impl Console {
    fn start() -> Tested<Self> {
        Self::start_with(|options| options)
    }

    /// With further settings.
    fn start_with(more: impl FnOnce(BrokerOptions) -> BrokerOptions) -> Tested<Self> {
        let options = BrokerOptions::new(BINARY)
            .secured()
            .argument("--http")
            .argument("127.0.0.1:0")
            .set("audit.interval.ms", "200")
            .set("connection.failed.authentication.window.ms", "0")
            .set("group.initial.rebalance.delay.ms", "0");
        Ok(Self { broker: Broker::start(more(options))? })
    }

    /// The super user `admin`.
    fn admin(&self) -> Tested<Visitor> {
        let settings = std::fs::read_to_string(self.broker.client_settings())?;
        let security = ClientSecurity::from_properties(&settings)?;
        let (name, password) = security.user().ok_or("the first user has a login")?;
        Ok(self.visitor(name, password))
    }

    /// A new user with only these permissions, each in the words of `vltava acl allow`:
    /// `read --topic orders`.
    fn guest(&self, permissions: &[&str]) -> Tested<Visitor> {
        let name = requests::unique("guest");
        self.vltava(&format!("user add {name}"))?;
        for permission in permissions {
            self.vltava(&format!("acl allow User:{name} {permission}"))?;
        }
        Ok(self.visitor(&name, PASSWORD))
    }

    fn visitor(&self, name: &str, password: &str) -> Visitor {
        let sql = Sql::at(self.broker.admin()).logged_in(name, password);
        Visitor { name: name.to_owned(), sql }
    }

    /// Runs `vltava ARGUMENTS` in a shell, with all permissions, and returns its output. It must succeed.
    fn vltava(&self, arguments: &str) -> Tested<String> {
        let bootstrap = self.broker.bootstrap();
        shell(&format!("VLTAVA_BOOTSTRAP={bootstrap} vltava {arguments}"))
    }

    /// Waits for the audit event of a change by this visitor, such as `topic.create` on `topic:orders`.
    fn event(&self, by: &Visitor, action: &str, resource: &str) -> Tested<Event> {
        let (user, resource) = (word(&by.name), word(resource));
        let filter = format!("--kind change --user {user} --action {action} --resource {resource}");
        until(&format!("an event of `audit {filter}`"), || {
            // It fails until the topic exists.
            let output = self.vltava(&format!("audit --json {filter}")).unwrap_or_default();
            Ok(audit::events(&output)?.pop())
        })
    }
}

impl Fixture for Console {
    fn log(&self) -> String {
        self.broker.log()
    }
}

impl Visitor {
    /// The response to `GET /console/api/PATH`.
    fn request(&self, path: &str) -> Tested<Response> {
        self.sql.request(&format!("GET /console/api/{path}"), "")
    }

    /// Its JSON. It must succeed.
    fn get(&self, path: &str) -> Tested<Value> {
        successful(path, &self.request(path)?)
    }

    /// The response to `POST /console/api/changes/KIND`.
    fn post(&self, kind: &str, body: &Value) -> Tested<Response> {
        self.sql.request(&format!("POST /console/api/changes/{kind}"), &body.to_string())
    }

    /// The preview of a change: `{effects, warnings, command, confirm_name, token}`. It must succeed.
    fn preview(&self, kind: &str, change: &Value) -> Tested<Value> {
        successful(kind, &self.post(kind, &json!({ "change": change }))?)
    }

    /// Previews a change, types the name if that is asked for, and applies it. Returns the preview.
    fn apply(&self, kind: &str, change: &Value) -> Tested<Value> {
        let preview = self.preview(kind, change)?;
        let (token, name) = (&preview["token"], &preview["confirm_name"]);
        let body = json!({ "change": change, "token": token, "name": name });
        successful(kind, &self.post(kind, &body)?)?;
        Ok(preview)
    }

    /// The status with which the preview of a change is rejected, and the field that it names, or `""`.
    fn rejection(&self, kind: &str, change: &Value) -> Tested<(u16, String)> {
        let response = self.post(kind, &json!({ "change": change }))?;
        assert_ne!(response.status, 200, "{kind} {change}: {}", response.body);
        Ok((response.status, response.json()?["field"].as_str().unwrap_or_default().to_owned()))
    }
}

fn successful(what: &str, response: &Response) -> Tested<Value> {
    if response.status != 200 {
        return Err(format!("{what}: {} {}", response.status, response.body).into());
    }
    response.json()
}

/// Runs the command of a preview, as if it were pasted into a shell, and returns its output. It must succeed.
fn run_command(preview: &Value) -> Tested<String> {
    shell(preview["command"].as_str().ok_or("a preview has a command")?)
}

fn shell(line: &str) -> Tested<String> {
    let script = format!("vltava() {{ \"$0\" \"$@\"; }}\n{line}");
    let mut command = process::isolated("bash");
    command.args(["-c", &script, BINARY]).env("VLTAVA_PASSWORD", PASSWORD);
    Ok(process::succeed(&mut command, b"", COMMAND_DEADLINE)?.stdout)
}

fn page_needs_a_valid_login(console: &Console) -> Tested {
    let guest = console.guest(&[])?;
    guest.get("overview")?;
    assert_eq!(console.visitor(&guest.name, "eraser").request("overview")?.status, 401);
    Ok(())
}
