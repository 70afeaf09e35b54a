//! The PostgreSQL port: drivers against both Vltava and PostgreSQL, logins, and what only Vltava does.

mod catalog;
mod copy;
mod dbt;
mod dialects;
mod drivers;
mod fresh;
mod idle;
mod logins;
mod pgbouncer;
mod results;
mod sessions;
mod views;
mod writes;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use vltava_tests::harness::{Broker, Need, Suite, Tested, process};

pub(super) fn add(suite: &mut Suite) {
    catalog::add(suite);
    copy::add(suite);
    dbt::add(suite);
    dialects::add(suite);
    drivers::add(suite);
    fresh::add(suite);
    idle::add(suite);
    logins::add(suite);
    pgbouncer::add(suite);
    results::add(suite);
    sessions::add(suite);
    views::add(suite);
    writes::add(suite);
}

pub(super) const PSQL: Need = Need::Program("psql", "postgresql");
const DEADLINE: Duration = Duration::from_mins(2);

/// How a program logs in over TLS, as the environment variables of libpq.
struct Login(Vec<(&'static str, String)>);

impl Login {
    fn new(address: &str, truststore: &Path, user: &str, password: &str) -> Tested<Self> {
        let (host, port) = address.split_once(':').ok_or("the address has no port")?;
        let truststore = truststore.display().to_string();
        let variables = [
            ("PGHOST", host),
            ("PGPORT", port),
            ("PGDATABASE", "vltava"),
            ("PGUSER", user),
            ("PGPASSWORD", password),
            ("PGSSLMODE", "verify-full"),
            ("PGSSLROOTCERT", truststore.as_str()),
            ("NODE_EXTRA_CA_CERTS", truststore.as_str()),
        ];
        Ok(Self(variables.into_iter().map(|(name, value)| (name, value.to_owned())).collect()))
    }

    /// For a secured broker with its generated certificate.
    fn at(broker: &Broker, user: &str, password: &str) -> Tested<Self> {
        Self::new(broker.postgres()?, &broker.data_dir().join("security/ca.pem"), user, password)
    }

    fn with(mut self, name: &'static str, value: &str) -> Self {
        self.0.push((name, value.to_owned()));
        self
    }

    /// Runs a program, which must succeed.
    fn run(&self, command: &mut Command, input: &str) -> Tested<process::Output> {
        command.envs(self.0.iter().cloned()).env("TZ", "UTC").env("LC_ALL", "C.UTF-8");
        process::succeed(command, input.as_bytes(), DEADLINE)
    }

    /// Runs statements with psql until one fails.
    fn execute(&self, statements: &str) -> Tested {
        self.run(psql().arg("--set=ON_ERROR_STOP=1"), statements).map(drop)
    }
}

pub(super) fn psql() -> Command {
    let mut command = process::isolated(process::find("psql").unwrap_or_else(|| "psql".into()));
    command.args(["--no-psqlrc", "--no-password"]);
    command
}
