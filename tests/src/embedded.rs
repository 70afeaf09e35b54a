//! A broker with pipelines in one program, as a user would write it. Tests send records to it, query it, kill
//! it and restart it. It accepts the arguments of `vltava serve` that the harness uses, and prints the same
//! ready line.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Instant;

use clap::Parser;
use vltava::start::Faults;
use vltava::{Broker, Config};
use vltava_security::setup::Setup;

use crate::numbers::{event_time, parts};
use crate::{ballast, fragile, numbers, pairs, stalled_disk};

#[derive(Parser)]
enum Command {
    /// Run a broker and the pipelines in it.
    Serve {
        #[arg(long)]
        data_dir: PathBuf,
        #[arg(long)]
        listen: SocketAddr,
        #[arg(long)]
        admin: SocketAddr,
        #[arg(long)]
        http: Option<SocketAddr>,
        #[arg(long)]
        postgres: Option<SocketAddr>,
        #[arg(long, default_value_t = 1)]
        node_id: i32,
        /// `N=HOST:PORT`, separated by commas.
        #[arg(long, value_delimiter = ',')]
        peers: Vec<String>,
        #[arg(long)]
        join: Option<String>,
        #[arg(long)]
        listen_peers: Option<SocketAddr>,
        /// The directory with the keys of the cluster.
        #[arg(long)]
        secure: Option<PathBuf>,
        /// Also run the pipelines that count.
        #[arg(long)]
        counts: bool,
        /// Also run the filters, the join and the pipeline in event time.
        #[arg(long)]
        parts: bool,
        /// Also run the pipelines that crash at some records.
        #[arg(long)]
        fragile: bool,
        /// Also run the pipeline with a large state.
        #[arg(long)]
        ballast: bool,
        /// Also run the pipeline that joins bills and payments.
        #[arg(long)]
        pairs: bool,
        #[arg(long = "set")]
        sets: Vec<String>,
    },
}

/// Runs the broker that the arguments of this process describe.
pub fn main() -> Result<(), Box<dyn std::error::Error>> {
    let begun = Instant::now();
    crate::under_test::simulate_version();
    let Command::Serve {
        data_dir,
        listen,
        admin,
        http,
        postgres,
        node_id,
        peers,
        join,
        listen_peers,
        secure,
        counts,
        parts,
        fragile,
        ballast,
        pairs,
        sets,
    } = Command::parse();
    let mut config = Config::new().data_dir(&data_dir).listen(listen).admin(admin).node_id(node_id);
    config = config.log_level("info");
    if let Some(address) = http {
        config = config.http(address);
    }
    if let Some(address) = postgres {
        config = config.postgres(address);
    }
    let peers = peers.iter().map(|peer| {
        let (node, address) = peer.split_once('=').ok_or("--peers takes N=HOST:PORT")?;
        Ok((node.parse()?, address.to_owned()))
    });
    let peers = peers.collect::<Result<Vec<_>, Box<dyn std::error::Error>>>()?;
    if let Some(address) = listen_peers {
        // This is the only way to set the address. The list of peers replaces the node to join.
        config = config.join(&join.unwrap_or_default(), address);
    }
    if !peers.is_empty() {
        config = config.peers(peers);
    }
    if let Some(keys) = secure {
        for (key, value) in Setup::prepare(&keys)?.defaults(listen, &[]) {
            config = config.set(key, &value);
        }
    }
    for set in &sets {
        let (key, value) = set.split_once('=').ok_or("--set takes KEY=VALUE")?;
        config = config.set(key, value);
    }
    let faults = Faults { wrap_disk: Some(stalled_disk::wrap), ..Faults::default() };
    let broker = Broker::start_with_faults(config, faults)?;
    let _pipeline = numbers::topology().run_in(&broker)?;
    let _counting = counts.then(|| numbers::counts().run_in(&broker)).transpose()?;
    let _by_the_second = counts.then(|| numbers::seconds().run_in(&broker)).transpose()?;
    let topologies =
        [parts::filter, parts::filter_at_least_once, parts::join, event_time::topology];
    let topologies = topologies.into_iter().filter(|_| parts);
    let _parts = topologies.map(|make| make().run_in(&broker)).collect::<Result<Vec<_>, _>>()?;
    let _ballast = ballast.then(|| ballast::topology().run_in(&broker)).transpose()?;
    let _pairs = pairs.then(|| pairs::topology().run_in(&broker)).transpose()?;
    let names = fragile::FRAGILE.iter().filter(|_| fragile);
    let fragile = names.map(|name| fragile::topology(name).run_in(&broker));
    let _fragile = fragile.collect::<Result<Vec<_>, _>>()?;
    println!(
        "vltava ready: kafka={} admin={} data={} node={node_id} ({}ms)",
        broker.kafka_addr(),
        broker.admin_addr().map_or_else(|| "off".to_owned(), |addr| addr.to_string()),
        data_dir.display(),
        begun.elapsed().as_millis()
    );
    Ok(broker.run_until_stopped()?)
}
