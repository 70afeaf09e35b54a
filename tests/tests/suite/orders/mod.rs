//! Runs the shop of `broker/examples/orders` and kills it while orders arrive. At the end, every order must
//! be in the topics exactly once, and in the database if there is one.

#![allow(clippy::unwrap_used)]
#![allow(clippy::disallowed_methods, reason = "tests of real processes use real files")]

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use serde_json::Value;
use vltava_tests::harness::{Need, Suite, Tested, eventually, http, paths, process, toolchain};

use super::databases::server::{Kind, Server};
use super::postgres::{PSQL, psql};

/// Generous: it can make a test fail, but never pass.
const TIMEOUT: Duration = Duration::from_mins(3);
const RATE: u64 = 40;
const A_DAY_S: u64 = 86_400;
const REVENUE: &str = "CREATE TABLE revenue (id VARCHAR(200) PRIMARY KEY, category VARCHAR(100), \
                       minute BIGINT, cents BIGINT)";

pub(super) fn add(suite: &mut Suite) {
    suite.add(shop_counts_each_order_once_through_sigkill).extended().takes(10, 60);
    suite
        .add(shop_writes_each_order_once_through_sigkill_of_its_database)
        .needs(&[Kind::MariaDb.need()])
        .extended()
        .takes(130, 50);
    suite.add(psql_reads_the_best_customers).needs(&[PSQL]).takes(3, 60);
    suite.add(page_works_in_a_browser).needs(&[Need::Browser]).extended().takes(25, 150);
}

fn shop_counts_each_order_once_through_sigkill() -> Tested {
    let directory = paths::fresh("shop")?;
    let begun = Instant::now();
    let shop = Shop::open(None, directory.path(), A_DAY_S)?;
    eventually("orders on the page", || Ok(shop.orders().is_ok_and(|orders| orders > RATE)))?;
    drop(shop);
    finish(None, directory.path(), begun).map(drop)
}

fn shop_writes_each_order_once_through_sigkill_of_its_database() -> Tested {
    let server = Server::start(Kind::MariaDb)?;
    server.run("", "CREATE DATABASE shop");
    // The sink for this table writes only after a minute. The other tables are created when their sinks ask
    // for them.
    server.run("shop", REVENUE);
    let directory = paths::fresh("shop")?;
    let begun = Instant::now();
    let shop = Shop::open(Some(&server), directory.path(), A_DAY_S)?;
    shop.make_tables(&server)?;

    server.kill();
    let before = shop.orders()?;
    eventually("orders while the database is down", || {
        Ok(shop.orders().is_ok_and(|orders| orders > before + RATE))
    })?;
    server.restart()?;
    drop(shop);
    let orders = finish(Some(&server), directory.path(), begun)?;
    let written = server.run("shop", "SELECT CAST(SUM(orders) AS CHAR) FROM customers");
    assert_eq!(written, [orders], "the database has each order once");
    Ok(())
}

/// Starts a killed shop again, which sends the same orders and some more. Returns their number.
fn finish(server: Option<&Server>, directory: &Path, begun: Instant) -> Tested<String> {
    let lines = Shop::open(server, directory, begun.elapsed().as_secs() + 3)?.close()?;
    let orders = lines.iter().find_map(|line| line.split_once(" orders were sent"));
    let orders = orders.ok_or("the number of orders is not printed")?.0;
    assert!(lines.iter().any(|line| line.contains("customers have what they bought")), "{lines:?}");
    assert_eq!(cards_in(&directory.join("data"))?, 0, "card numbers are on the disk");
    Ok(orders.to_owned())
}

/// The number of files in a directory with a card number: a string of sixteen digits after its field name.
fn cards_in(directory: &Path) -> Tested<usize> {
    let mut found = 0;
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            found += cards_in(&path)?;
            continue;
        }
        let bytes = std::fs::read(path)?;
        let name = br#""card":""#;
        let is_card = |window: &[u8]| {
            window.starts_with(name) && window[name.len()..].iter().all(u8::is_ascii_digit)
        };
        found += usize::from(bytes.windows(name.len() + 16).any(is_card));
    }
    Ok(found)
}

/// The running example. Dropping it kills it.
struct Shop {
    process: Child,
    lines: Receiver<String>,
    page: String,
    admin: String,
    postgres: String,
}

impl Shop {
    /// Starts the shop for this many seconds, with the data in `directory`.
    fn open(server: Option<&Server>, directory: &Path, seconds: u64) -> Tested<Self> {
        let mut command = process::isolated(env!("CARGO_BIN_EXE_vltava-orders"));
        if let Some(server) = server {
            command.args(["--mysql", &server.address("shop")]);
        }
        command.args(["--page", "127.0.0.1:0", "--data-dir"]);
        command.arg(directory.join("data")).args(["--rate", &RATE.to_string()]);
        command.args(["--seconds", &seconds.to_string()]).stdout(Stdio::piped());
        let mut process = command.spawn()?;
        let output = BufReader::new(process.stdout.take().ok_or("standard output is piped")?);
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        let first = lines.recv_timeout(TIMEOUT)?;
        let field = |name: &str| {
            let found = first.split(' ').find_map(|word| word.strip_prefix(name));
            found.map(str::to_owned).ok_or(format!("no {name} in {first}"))
        };
        let (page, admin) = (field("page=http://")?, field("admin=")?);
        let postgres = field("postgres=")?;
        Ok(Self { process, lines, page: page.trim_end_matches('/').to_owned(), admin, postgres })
    }

    /// Does what an operator would do: runs the statements that the sinks ask for.
    fn make_tables(&self, server: &Server) -> Tested {
        let begun = Instant::now();
        loop {
            let status = http::request(&self.admin, "GET /pipelines/orders", &[], "")?.json()?;
            let tasks = status["tasks"].as_array().ok_or("no tasks")?;
            let mut sinks = tasks.iter().filter(|task| !task["sink"].is_null());
            let is_at_work = |task: &Value| task["committable_offset"].as_i64() > Some(0);
            if sinks.clone().any(is_at_work) && sinks.clone().all(|it| it["stopped"].is_null()) {
                return Ok(());
            }
            assert!(begun.elapsed() < TIMEOUT, "timed out waiting for the tables: {status:#}");
            let reason = sinks.find_map(|task| task["stopped"].as_str());
            if let Some((_, statement)) =
                reason.and_then(|it| it.split_once("Run this in the database: "))
            {
                // Another task may have asked for the same statement.
                let _ = server.try_run("shop", statement);
                http::request(&self.admin, "POST /pipelines/orders/resume", &[], "")?;
            }
            std::thread::sleep(Duration::from_millis(500));
        }
    }

    /// The number of orders so far, from the web page.
    fn orders(&self) -> Tested<u64> {
        let now = http::request(&self.page, "GET /orders/now", &[], "")?.json()?;
        Ok(now["orders"].as_u64().ok_or("no orders")?)
    }

    /// Waits until the program has compared all results and ended. Returns its output.
    fn close(mut self) -> Tested<Vec<String>> {
        let mut result = Vec::new();
        // It prints nothing until it closes, which takes as long as it is open.
        while let Ok(line) = self.lines.recv_timeout(3 * TIMEOUT) {
            result.push(line);
        }
        let status = self.process.wait()?;
        assert!(status.success(), "{status}: {result:?}");
        Ok(result)
    }
}

impl Drop for Shop {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn psql_reads_the_best_customers() -> Tested {
    let directory = paths::fresh("shop")?;
    let shop = Shop::open(None, directory.path(), A_DAY_S)?;
    let query = include_bytes!("../../../../broker/examples/orders/readers/customers.sql");
    let mut command = psql();
    command.arg("--set=ON_ERROR_STOP=1").arg(format!("postgresql://{}", shop.postgres));
    eventually("psql shows three customers", || {
        let output = process::succeed(&mut command, query, TIMEOUT)?;
        Ok(output.stdout.matches(" customer-").count() == 3)
    })
}

/// Opens the page in a browser: `tests/clients/browser/shop.py`.
fn page_works_in_a_browser() -> Tested {
    let directory = paths::fresh("shop")?;
    let shop = Shop::open(None, directory.path(), A_DAY_S)?;
    let (browser, python) = toolchain::browser()?;
    let mut command = Command::new(python);
    command.arg(paths::tests_crate().join("clients/browser/shop.py"));
    command.arg(format!("http://{}/", shop.page)).arg(browser);
    process::succeed(&mut command, b"", TIMEOUT)?;
    Ok(())
}
