//! Metrics of the memory pools, gathered at each scrape.

use std::fmt;

use vltava_access::Node;
use vltava_access::memory::MemoryUsage;
use vltava_base::resources::Use;
use vltava_base::telemetry::metrics::Page;

pub(super) fn write(node: &Node, page: &mut Page<'_>) -> fmt::Result {
    let MemoryUsage { limit_bytes, pools } = MemoryUsage::of(node);
    page.gauge("memory_limit_bytes", "Effective value of memory.bytes", limit_bytes)?;
    let help = "Anonymous resident memory of the process, or 0 if it is unknown";
    page.gauge("memory_used_bytes", help, node.resources.used_bytes() as u64)?;
    let help = "1 while the node is short of memory and lowers the limits of users";
    page.gauge("memory_short", help, u64::from(node.limits.is_short()))?;
    let limits = pools.iter().map(|pool| ([("pool", pool.name.as_str())], pool.limit_bytes));
    page.gauges("memory_pool_limit_bytes", "Size of a memory pool", limits)?;
    let used = pools.iter().map(|pool| ([("pool", pool.name.as_str())], pool.used_bytes));
    page.gauges("memory_pool_used_bytes", "Memory that is reserved in a pool", used)?;
    let labeled = || Use::all().map(|(of, name)| ([("pool", name)], node.resources.pool(of)));
    let rejections = labeled().map(|(label, pool)| (label, pool.rejections()));
    page.counters("memory_pool_rejections", "Requests that got no memory of a pool", rejections)?;
    let waits = labeled().map(|(label, pool)| (label, pool.longest_wait().as_secs_f64()));
    page.gauges("memory_pool_wait_seconds", "Longest current wait for a memory pool", waits)?;
    let waiting = pools.iter().map(|pool| ([("pool", pool.name.as_str())], pool.waiting));
    page.gauges("memory_pool_waiting", "Reservations that wait for the memory of a pool", waiting)
}
