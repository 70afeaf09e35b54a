//! Real servers of databases, each with a directory and a port of its own.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use mysql::prelude::Queryable;
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tempfile::TempDir;
use vltava_sinks::{MySql, Postgres, Table};
use vltava_streams::{Sink, SinkConnection, SinkError, SinkSource};
use vltava_tests::harness::broker::stable_port;
use vltava_tests::harness::{Fixture, Need, Tested, eventually, process};

/// Who runs the servers if the tests are run by root, which they reject.
const NOBODY: u32 = 65_534;
pub(crate) const PASSWORD: &str = "secret";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    MariaDb,
    Postgres,
}

impl Kind {
    pub(crate) fn need(self) -> Need {
        match self {
            Self::MariaDb => Need::Program("mariadbd", "mariadb-server"),
            Self::Postgres => Need::Program("initdb", "postgresql"),
        }
    }
}

pub(crate) struct Server {
    pub(crate) kind: Kind,
    /// Holds the data in `data`.
    directory: TempDir,
    pub(crate) port: u16,
    process: Mutex<Option<Process>>,
}

/// A server, and a shell that ends it should the tests be killed: its input ends then.
struct Process {
    server: Child,
    guard: Child,
}

impl Drop for Process {
    fn drop(&mut self) {
        for child in [&mut self.guard, &mut self.server] {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }
}

impl Fixture for Server {
    fn log(&self) -> String {
        let log = fs::read_to_string(self.path("log")).unwrap_or_default();
        log.lines().skip(log.lines().count().saturating_sub(50)).collect::<Vec<_>>().join("\n")
    }
}

impl Server {
    /// Makes an empty database, and starts the server.
    pub(crate) fn start(kind: Kind) -> Tested<Self> {
        let directory = tempfile::Builder::new().prefix("sink").tempdir().unwrap();
        let port = stable_port()?;
        let server = Self { kind, directory, port, process: Mutex::default() };
        if is_root() {
            chown(server.directory.path(), Some(NOBODY), Some(NOBODY)).unwrap();
        }
        let (data, secret) = (server.path("data"), server.path("secret"));
        server.certify();
        let mut install = match kind {
            Kind::MariaDb => {
                let user = format!(
                    "CREATE USER IF NOT EXISTS vltava@'%' IDENTIFIED BY '{PASSWORD}';\n\
                     GRANT ALL ON *.* TO vltava@'%';\n"
                );
                fs::write(&secret, user).unwrap();
                let mut install = server.command("mariadb-install-db");
                install.args(["--no-defaults", "--skip-test-db", "--innodb-log-file-size=8M"]);
                install.arg(format!("--datadir={}", data.display()));
                install
            }
            Kind::Postgres => {
                fs::write(&secret, PASSWORD).unwrap();
                let mut install = server.command("initdb");
                install.args(["--no-sync", "--auth=scram-sha-256", "--username=vltava"]);
                install.args(["--encoding=UTF8", "--locale=C"]);
                install.arg(format!("--pwfile={}", secret.display())).arg("-D").arg(&data);
                install
            }
        };
        let output = install.output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        server.restart()?;
        Ok(server)
    }

    /// Creates a CA, and a certificate from it for this server.
    fn certify(&self) {
        let authority = KeyPair::generate().unwrap();
        let mut named = CertificateParams::new(Vec::new()).unwrap();
        named.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        // OpenSSL considers a certificate self-signed if it has the subject of its issuer.
        named.distinguished_name.push(DnType::CommonName, "authority");
        fs::write(self.authority(), named.self_signed(&authority).unwrap().pem()).unwrap();
        let issuer = Issuer::new(named, authority);
        let key = KeyPair::generate().unwrap();
        let server = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        fs::write(self.path("pem"), server.signed_by(&key, &issuer).unwrap().pem()).unwrap();
        fs::write(self.path("key"), key.serialize_pem()).unwrap();
        fs::set_permissions(self.path("key"), Permissions::from_mode(0o600)).unwrap();
        if is_root() {
            chown(self.path("key"), Some(NOBODY), Some(NOBODY)).unwrap();
        }
    }

    /// The file with the CA that issued its certificate.
    pub(crate) fn authority(&self) -> PathBuf {
        self.path("authority")
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn command(&self, name: &str) -> Command {
        let mut command = Command::new(process::find(name).unwrap_or_else(|| name.into()));
        command.current_dir(self.directory.path()).stdin(Stdio::null()).stdout(Stdio::null());
        // MariaDB removes the temporary tables of others when it starts.
        command.env("TMPDIR", self.directory.path());
        if is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }

    /// Starts the server, after a crash too.
    pub(crate) fn restart(&self) -> Tested {
        let data = self.path("data");
        eventually("the server starts", || {
            let mut command = match self.kind {
                Kind::MariaDb => {
                    let mut command = self.command("mariadbd");
                    command.args(["--no-defaults", "--bind-address=127.0.0.1"]);
                    command.args(["--innodb-log-file-size=8M", "--innodb-buffer-pool-size=32M"]);
                    command.args(["--innodb-flush-log-at-trx-commit=2", "--skip-name-resolve"]);
                    command.arg(format!("--datadir={}", data.display()));
                    command.arg(format!("--socket={}", self.path("socket").display()));
                    command.arg(format!("--init-file={}", self.path("secret").display()));
                    command.arg(format!("--port={}", self.port));
                    command.arg(format!("--ssl-cert={}", self.path("pem").display()));
                    command.arg(format!("--ssl-key={}", self.path("key").display()));
                    command
                }
                Kind::Postgres => {
                    let mut command = self.command("postgres");
                    command.args(["-c", "listen_addresses=127.0.0.1", "-c", "fsync=off"]);
                    command.args(["-p", &self.port.to_string(), "-c", "ssl=on"]);
                    command.args(["-c", "wal_level=logical"]);
                    for (name, file) in [("cert", "pem"), ("key", "key")] {
                        let set = format!("ssl_{name}_file={}", self.path(file).display());
                        command.args(["-c", &set]);
                    }
                    command.arg("-k").arg(self.directory.path()).arg("-D").arg(&data);
                    command
                }
            };
            let log = fs::File::create(self.path("log")).unwrap();
            let mut server = command.stderr(log).spawn().unwrap();
            let end = format!("read _; kill -9 {}", server.id());
            let guard = Command::new("sh").args(["-c", &end]).stdin(Stdio::piped()).spawn();
            while server.try_wait().unwrap().is_none() {
                if self.try_run("", "SELECT 1").is_ok() {
                    *self.process.lock() = Some(Process { server, guard: guard.unwrap() });
                    return Ok(true);
                }
                std::thread::sleep(Duration::from_millis(20));
            }
            // PostgreSQL does not start while processes of the killed one are there.
            let mut guard = guard.unwrap();
            guard.kill().unwrap();
            guard.wait().unwrap();
            Ok(false)
        })
    }

    /// As `kill -9` does.
    pub(crate) fn kill(&self) {
        self.process.lock().take();
    }

    /// Copies the data of a server that is down.
    pub(crate) fn copy(&self, from: &str, to: &str) {
        let _ = fs::remove_dir_all(self.path(to));
        let mut copy = Command::new("cp");
        copy.arg("-a").arg(self.path(from)).arg(self.path(to));
        assert!(copy.status().unwrap().success());
    }

    pub(crate) fn address(&self, database: &str) -> String {
        let scheme = if self.kind == Kind::MariaDb { "mysql" } else { "postgres" };
        format!("{scheme}://vltava:{PASSWORD}@127.0.0.1:{}/{database}", self.port)
    }

    /// Runs statements, and returns the first column of the last one's rows.
    pub(crate) fn try_run(&self, database: &str, sql: &str) -> Result<Vec<String>, String> {
        match self.kind {
            Kind::MariaDb => {
                let options = mysql::Opts::from_url(&self.address(database)).unwrap();
                let options = mysql::OptsBuilder::from_opts(options).prefer_socket(false);
                let mut connection =
                    mysql::Conn::new(options).map_err(|error| error.to_string())?;
                connection.query(sql).map_err(|error| error.to_string())
            }
            Kind::Postgres => {
                let database = if database.is_empty() { "postgres" } else { database };
                let address = self.address(database);
                let client = postgres::Client::connect(&address, postgres::NoTls);
                let rows = client.and_then(|mut client| client.simple_query(sql));
                let rows = rows.map_err(|error| format!("{error:?}"))?;
                let texts = rows.iter().filter_map(|row| match row {
                    postgres::SimpleQueryMessage::Row(row) => Some(row.get(0)?.to_owned()),
                    _ => None,
                });
                Ok(texts.collect())
            }
        }
    }

    pub(crate) fn run(&self, database: &str, sql: &str) -> Vec<String> {
        self.try_run(database, sql).unwrap_or_else(|error| panic!("{sql}: {error}"))
    }

    /// Ends a connection to a database, if there is one. Returns whether there was.
    pub(crate) fn kill_connection(&self, database: &str) -> bool {
        match self.kind {
            Kind::MariaDb => {
                let find = format!(
                    "SELECT CAST(id AS CHAR) FROM information_schema.processlist \
                     WHERE db = '{database}' ORDER BY RAND() LIMIT 1"
                );
                let found = self.run("", &find);
                found.first().is_some_and(|id| self.try_run("", &format!("KILL {id}")).is_ok())
            }
            Kind::Postgres => {
                let kill = format!(
                    "SELECT pg_terminate_backend(pid)::text FROM (SELECT pid FROM pg_stat_activity \
                     WHERE datname = '{database}' ORDER BY random() LIMIT 1) AS one"
                );
                !self.run("", &kill).is_empty()
            }
        }
    }

    /// Whether somebody is connected to a database with encryption. The tests themselves are not.
    pub(crate) fn encrypted(&self, database: &str) -> bool {
        match self.kind {
            // MariaDB only counts all connections together.
            Kind::MariaDb => {
                let finished = "SELECT variable_value FROM information_schema.global_status \
                                WHERE variable_name = 'Ssl_finished_accepts'";
                self.run("", finished) != ["0"]
            }
            Kind::Postgres => {
                let found = format!(
                    "SELECT pid::text FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) \
                     WHERE ssl AND datname = '{database}'"
                );
                !self.run("", &found).is_empty()
            }
        }
    }

    /// A sink for a table of this database.
    pub(crate) fn table(
        &self,
        database: &str,
        table: &str,
        columns: &[&str],
        timeout: Duration,
    ) -> AnyTable {
        self.table_at(&self.address(database), table, columns, timeout)
    }

    /// The same at an address with parameters.
    pub(crate) fn table_at(
        &self,
        address: &str,
        table: &str,
        columns: &[&str],
        timeout: Duration,
    ) -> AnyTable {
        let columns = columns.iter().copied();
        match self.kind {
            Kind::MariaDb => {
                let table = MySql::at(address).unwrap().table(table, "id");
                AnyTable::MySql(table.columns(columns).timeout(timeout))
            }
            Kind::Postgres => {
                let table = Postgres::at(address).unwrap().table(table, "id");
                AnyTable::Postgres(Box::new(table.columns(columns).timeout(timeout)))
            }
        }
    }
}

/// A table of either kind.
pub(crate) enum AnyTable {
    MySql(Table<MySql>),
    Postgres(Box<Table<Postgres>>),
}

impl Sink for AnyTable {
    fn connect(&self, source: &SinkSource<'_>) -> Result<Box<dyn SinkConnection>, SinkError> {
        match self {
            Self::MySql(table) => table.connect(source),
            Self::Postgres(table) => table.connect(source),
        }
    }

    fn conflict_wait(&self) -> Duration {
        match self {
            Self::MySql(table) => table.conflict_wait(),
            Self::Postgres(table) => table.conflict_wait(),
        }
    }
}

pub(crate) fn is_root() -> bool {
    fs::metadata("/proc/self").unwrap().uid() == 0
}
