//! Unmodified dbt builds the model of the example shop in Vltava and in PostgreSQL, with equal results. Only
//! in Vltava does the model then follow its source without another run.

use std::path::Path;

use serde_json::{Value, json};
use tempfile::TempDir;
use vltava_tests::harness::{
    Broker, BrokerOptions, Need, RawBatch, RawClient, Suite, Tested, now_ms, paths, process,
    requests, toolchain,
};

use super::catalog::allow_all;
use super::{Login, PSQL, psql};
use crate::suite::BINARY;
use crate::suite::databases::server::{self, Kind, Server};
use crate::suite::security::{PASSWORD, new_user};

const READ_MODELS: &str = "
    SELECT * FROM order_items ORDER BY order_id, sku; SELECT * FROM department_sales ORDER BY 1;
    SELECT * FROM customer_sales ORDER BY 1; SELECT * FROM best_customers ORDER BY 1;
    SELECT * FROM categories ORDER BY 1;";

pub(super) fn add(suite: &mut Suite) {
    suite
        .add(model_equals_postgresql_and_is_live)
        .needs(&[Kind::Postgres.need(), PSQL, Need::Python])
        .extended()
        .takes(90, 90);
}

/// A copy of the project, which dbt builds in one server.
struct Project {
    login: Login,
    directory: TempDir,
}

impl Project {
    fn new(login: Login) -> Tested<Self> {
        let directory = paths::fresh("dbt")?;
        copy(&paths::tests_crate().join("../broker/examples/orders/dbt"), directory.path())?;
        Ok(Self { login, directory })
    }

    /// Runs a command of dbt, and returns the status and the number of failing rows of each of its nodes.
    fn dbt(&self, arguments: &str) -> Tested<Vec<String>> {
        let mut dbt = process::isolated(toolchain::dbt()?);
        self.login.run(dbt.args(arguments.split(' ')).current_dir(self.directory.path()), "")?;
        let run = self.artifact("run_results.json")?;
        let results = run["results"].as_array().ok_or("dbt has written no results")?;
        let describe =
            |it: &Value| format!("{} {} {}", it["unique_id"], it["status"], it["failures"]);
        let mut results: Vec<_> = results.iter().map(describe).collect();
        results.sort_unstable();
        Ok(results)
    }

    fn artifact(&self, name: &str) -> Tested<Value> {
        let path = self.directory.path().join("target").join(name);
        Ok(serde_json::from_slice(&std::fs::read(path)?)?)
    }

    fn rows(&self) -> Tested<String> {
        Ok(self.login.run(psql().arg("--set=ON_ERROR_STOP=1"), READ_MODELS)?.stdout)
    }
}

fn copy(from: &Path, to: &Path) -> Tested {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            std::fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

fn model_equals_postgresql_and_is_live() -> Tested {
    let server = Server::start(Kind::Postgres)?;
    server.run("", "CREATE DATABASE vltava");
    let address = format!("127.0.0.1:{}", server.port);
    let login = Login::new(&address, &server.authority(), "vltava", server::PASSWORD)?;
    login.execute("CREATE TABLE orders (id text, customer text, items jsonb)")?;
    let theirs = Project::new(login)?;

    let broker = Broker::start(BrokerOptions::new(BINARY).secured().postgres())?;
    let user = new_user(&broker)?;
    allow_all(&broker, &user)?;
    let ours = Project::new(Login::at(&broker, &user, PASSWORD)?)?;
    let mut kafka = RawClient::connect(broker.bootstrap())?;
    kafka.call(7, &requests::create_topic_request("orders", 1, &[]))?;
    requests::await_elected(&mut kafka, "orders")?;

    // In Vltava, the orders are a topic without a declaration, as in the shop.
    let mut place = |id: &str, customer: &str, items: &[(&str, i64)]| -> Tested {
        let item = |&(category, cents): &(&str, i64)| json!({ "sku": format!("{category}-{cents}"), "category": category, "cents": cents });
        let items: Value = items.iter().map(item).collect();
        let order = json!({ "id": id, "customer": customer, "items": items }).to_string();
        let batch = RawBatch::of_value(&order, now_ms()).encode();
        assert_eq!(requests::produce(&mut kafka, "orders", batch)?.error_code, 0);
        theirs
            .login
            .execute(&format!("INSERT INTO orders VALUES ('{id}', '{customer}', '{items}')"))
    };
    place("o1", "ada", &[("food", 450), ("books", 2999)])?;
    place("o2", "bob", &[("food", 450), ("food", 450)])?;
    place("o3", "ada", &[("games", 5999)])?;
    place("o4", "cy", &[("music", 1234)])?;
    let commands = [
        ("seed", 1),
        ("run", 4),
        ("run", 4),
        ("test", 6),
        ("build --full-refresh", 11),
        ("seed", 1),
    ];
    for (command, nodes) in commands {
        let expected = theirs.dbt(command)?;
        assert_eq!(expected.len(), nodes, "{command}: {expected:?}");
        assert_eq!(ours.dbt(command)?, expected, "{command}");
    }
    let built = ours.rows()?;
    assert_eq!(built, theirs.rows()?);

    assert_eq!(ours.dbt("docs generate")?, theirs.dbt("docs generate")?);
    let (found, expected) = (ours.artifact("catalog.json")?, theirs.artifact("catalog.json")?);
    assert_eq!(expected["nodes"].as_object().map(serde_json::Map::len), Some(5));
    assert_eq!(found["nodes"], expected["nodes"]);
    assert_eq!(found["sources"]["source.shop.shop.orders"]["columns"]["items"]["type"], "jsonb");

    place("o5", "di", &[("phones", 79_999), ("books", 1001)])?;
    assert_eq!(theirs.rows()?, built, "PostgreSQL needs another run");
    theirs.dbt("run")?;
    ours.login.execute("FLUSH")?;
    let live = ours.rows()?;
    assert_ne!(live, built);
    assert_eq!(live, theirs.rows()?);
    Ok(())
}
