//! A real PgBouncer, which sets the parameters of each client on its connection to the port.

use std::net::TcpStream;

use vltava_kit::Process;
use vltava_tests::harness::broker::stable_port;
use vltava_tests::harness::{Broker, BrokerOptions, Need, Suite, Tested, eventually, process};

use super::{Login, PSQL, psql};
use crate::suite::BINARY;
use crate::suite::databases::server::is_root;

pub(super) fn add(suite: &mut Suite) {
    suite
        .add(clients_in_any_time_zone_share_a_connection)
        .needs(&[PSQL, Need::Program("pgbouncer", "pgbouncer")])
        .extended();
}

#[allow(clippy::disallowed_methods, reason = "it acts as the operator")]
fn clients_in_any_time_zone_share_a_connection() -> Tested {
    let broker = Broker::start(BrokerOptions::new(BINARY).postgres())?;
    let server = broker.postgres()?.replace(':', " port=");
    let port = stable_port()?;
    // PgBouncer does not run as root.
    let user = if is_root() { "user = nobody" } else { "" };
    let config = tempfile::NamedTempFile::new()?;
    let text = format!(
        "[databases]\nvltava = host={server} user=pooled\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
         listen_port = {port}\nunix_socket_dir =\nauth_type = any\ndefault_pool_size = 1\n{user}\n"
    );
    std::fs::write(config.path(), text)?;
    let program = process::find("pgbouncer").ok_or("pgbouncer is not installed")?;
    let _pgbouncer = Process::start(process::isolated(program).arg(config.path()))?;
    eventually("PgBouncer listens", || Ok(TcpStream::connect(("127.0.0.1", port)).is_ok()))?;

    let script = "SELECT '2024-06-01 12:00+02'::timestamptz, current_setting('lock_timeout');
        SET lock_timeout = 5000;";
    for zone in ["UTC", "Europe/Prague", "America/New_York", "Europe/Prague"] {
        let login = Login(vec![("PGHOST", "127.0.0.1".to_owned())])
            .with("PGPORT", &port.to_string())
            .with("PGDATABASE", "vltava")
            .with("PGUSER", "anyone")
            .with("PGTZ", zone);
        let output = login.run(psql().args(["-qAt", "--set=ON_ERROR_STOP=1"]), script)?;
        assert_eq!(output.stdout, "2024-06-01 10:00:00+00|0\n", "{zone}");
    }
    Ok(())
}
