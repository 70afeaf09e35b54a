//! A real power failure: the data directory is on its own ext4 file system, which is shut down under load.
//!
//! SIGKILL proves nothing about fsync, because the page cache survives it. Here, the file system is shut down
//! without flushing (`EXT4_IOC_SHUTDOWN` with `NOLOGFLUSH`): synced data stays, the rest is lost. Then the
//! broker is killed, the image is mounted again, the broker is started as after a restart of the machine
//! (with another boot id), and the audit must find everything acknowledged.
//!
//! The broker is suspended at the moment of the shutdown. Otherwise the test would hit a bug of this ioctl
//! that real power failures do not have: an fdatasync in progress while the file system shuts down may return
//! success for lost data (reproduced with a ten-line program, in one of sixty attempts). Between two system
//! calls, synced data is on the disk.
//!
//! Needs root, for the loop mount. `VLTAVA_POWER_CUT_ROUNDS` sets the number of rounds.

use std::process::ExitCode;
use std::time::Duration;

use libtest_mimic::{Completion, Failed, Trial};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_tests::harness::load::{self, Load};
use vltava_tests::harness::{
    self, Broker, BrokerOptions, Missing, RawClient, Tested, Volume, paths, requests,
};

const ROUNDS: u32 = 4;
const PARTITIONS: i32 = 2;
const MAKERS: u32 = 3;
/// The image is sparse, so it uses only as much space as is written.
const IMAGE_BYTES: u64 = 2 << 30;
const RECOVERY_DEADLINE: Duration = Duration::from_mins(1);

fn main() -> ExitCode {
    let trial = Trial::ignorable_test("acknowledged_records_survive_a_power_cut", || {
        if std::env::var(harness::broker::EXTERNAL).is_ok() {
            return Missing("someone else's broker has a disk of its own".into()).into_completion();
        }
        if let Some(skipped) = Volume::unavailable() {
            return skipped;
        }
        survive_power_cuts()?;
        Ok(Completion::Completed)
    });
    harness::run(vec![trial], 1)
}

fn survive_power_cuts() -> Tested {
    let image = paths::fresh("power-cut")?;
    let volume = Volume::ext4(image.path(), IMAGE_BYTES)?;
    let seed = harness::seed("power_cut");
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let options = BrokerOptions::new(env!("CARGO_BIN_EXE_vltava-under-test"))
        .data_dir(&volume.path().join("data"))
        .environment("VLTAVA_BOOT_ID", "boot-0")
        .stable_port()?;
    let mut broker = Broker::start(options)?;
    let topics = {
        let mut client = RawClient::connect(broker.bootstrap())?;
        let configs = [("segment.bytes", "1048576"), ("durability", "fsync")];
        vec![requests::create_topic(&mut client, "power-cut", PARTITIONS, &configs)?]
    };
    let load = Load::start(broker.bootstrap(), &topics, PARTITIONS, MAKERS)?;
    let rounds = harness::rounds("VLTAVA_POWER_CUT_ROUNDS", ROUNDS);
    for round in 0..rounds {
        let outcome = one_cut(&volume, &mut broker, &load, round, &mut random);
        outcome.map_err(|failed| explain(&broker, seed, round, &failed))?;
    }
    let acknowledged = load.finish().map_err(|failed| explain(&broker, seed, rounds, &failed))?;
    load::audit(broker.bootstrap(), &topics, PARTITIONS, &acknowledged)
        .map_err(|failed| explain(&broker, seed, rounds, &failed))?;
    broker.terminate()?;
    Ok(())
}

fn one_cut(
    volume: &Volume,
    broker: &mut Broker,
    load: &Load,
    round: u32,
    random: &mut ChaCha8Rng,
) -> Tested {
    load.await_more(random.random_range(50..1_500), RECOVERY_DEADLINE)?;
    broker.freeze()?;
    volume.cut_power()?;
    broker.kill9()?;
    // Everything counts, including the last response in the suspended broker's socket.
    let acknowledged = load.acknowledged();
    volume.remount()?;
    broker.next_environment("VLTAVA_BOOT_ID", &format!("boot-{}", round + 1));
    broker.restart()?;
    load::audit(broker.bootstrap(), load.topics(), PARTITIONS, &acknowledged)
}

fn explain(broker: &Broker, seed: u64, round: u32, failed: &Failed) -> Failed {
    let message = failed.message().unwrap_or("no message");
    let stderr = broker.stderr_tail();
    Failed::from(format!("seed {seed}, round {round}: {message}\n--- broker\n{stderr}"))
}
