//! Several tenants, each within its own limits, try to fill a small node together.

use vltava_tests::harness::{RawClient, Tested, eventually, http, until};

use super::super::floods::watch_memory;
use super::super::{connect_as, set_config};
use super::attacks::{GROUP_MAX_SIZE_REACHED, NOT_READY, join};
use super::{BROKER, new_tenant, start, write_steadily};

const MEMORY_BYTES: u64 = 256 << 20;
const TENANTS: usize = 4;
/// A tenant's groups stay within `user.max.group.bytes`, but those of all tenants exceed the memory.
const GROUPS: usize = 350;
const MEMBER_BYTES: usize = 200_000;

pub(in super::super) fn tenants_together_stay_within_the_memory() -> Tested {
    let broker = start(true, MEMORY_BYTES)?;
    let mut admin = RawClient::connect(broker.bootstrap())?;
    assert_eq!(set_config(&mut admin, (BROKER, ""), "user.max.group.bytes", "100000000")?, 0);
    let mut tenants = Vec::new();
    for _ in 0..TENANTS {
        let tenant = new_tenant(&broker)?;
        tenants.push((connect_as(&broker, &tenant.user)?, tenant));
    }
    let (code, peak) = watch_memory(&broker, || {
        for number in 0..TENANTS * GROUPS {
            let code = add_group(&mut tenants[number % TENANTS].0, &format!("large-{number}"))?;
            if code != 0 {
                return Ok(code);
            }
        }
        Ok(0)
    })?;
    assert_eq!(code, GROUP_MAX_SIZE_REACHED);
    assert!(peak <= MEMORY_BYTES, "{peak}");

    let small = new_tenant(&broker)?;
    assert_eq!(add_group(&mut connect_as(&broker, &small.user)?, "small")?, 0);
    assert_eq!(add_group(&mut admin, "admin")?, 0);
    write_steadily(&broker, &tenants[0].1, || true)?;

    let metrics = http::request(broker.admin(), "GET /metrics", &[], "")?.body;
    assert!(metrics.contains("vltava_memory_short 1"));
    eventually("the rejection is logged", || {
        Ok(broker.stderr()?.contains("while the node is short of memory (memory.bytes)"))
    })?;
    eventually("the node has a finding", || {
        let overview = http::request(broker.admin(), "GET /console/api/overview", &[], "")?;
        Ok(overview.body.contains("is short of memory"))
    })
}

/// Joins a new group, and returns the error code.
fn add_group(client: &mut RawClient, group: &str) -> Tested<i16> {
    until("the coordinator is ready", || {
        Ok(Some(join(client, group, MEMBER_BYTES)?).filter(|code| !NOT_READY.contains(code)))
    })
}
