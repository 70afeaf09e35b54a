//! Producers whose quotas change after each step. They lose nothing, and every node enforces quotas, also
//! after it has joined or restarted.

use std::sync::atomic::{AtomicUsize, Ordering};

use kafka_protocol::messages::DescribeClientQuotasRequest;
use parking_lot::Mutex;

use super::producers::Producers;
use super::{Counters, Restore, Started, Workload};
use crate::chaos::site::{Change, Site, User};
use crate::harness::load::producer_config;
use crate::harness::raw::RESPONSE_DEADLINE;
use crate::harness::timeline::{Span, Timeline};
use crate::harness::{Clients, RawClient, Tested, requests};

/// In turn. The first is less than the producers send.
const QUOTAS: [&str; 3] = [
    "producer_byte_rate=250 request_percentage=100",
    "producer_byte_rate=100000 request_percentage=1",
    "producer_byte_rate=400",
];

struct Throttled {
    user: User,
    producers: Producers,
    changes: AtomicUsize,
    quotas: Mutex<Timeline<&'static str>>,
}

pub(super) fn start(site: &Site, name: &str) -> Started {
    let user = site.add_user(name)?;
    let topic = site.create_topic(name, &[], Change::AddPartitions)?;
    site.run(&format!("quota set --user {name} consumer_byte_rate=1 {}", QUOTAS[0]))?;
    let mut config = user.config(producer_config);
    // So that records wait in batches, and not each in a request of its own.
    config.set("max.in.flight", "1");
    // A record can wait for as long as the quota is too low, and a step can take minutes.
    config.set("message.timeout.ms", "0");
    let producers = Producers::start(&config, topic, site.plain())?;
    let quotas = Mutex::new(Timeline::new(QUOTAS[0]));
    Ok(Box::new(Throttled { user, producers, changes: AtomicUsize::new(0), quotas }))
}

impl Workload for Throttled {
    /// Of all partitions together: over its quota, a producer lets some of them wait for a long time.
    fn progress(&self) -> Tested<Counters> {
        let writes = self.producers.progress()?.iter().map(|(_, count)| count).sum();
        Ok(vec![("writes".to_owned(), writes)])
    }

    fn audit(&self, site: &Site) -> Tested {
        let running =
            site.addresses.iter().filter(|it| std::net::TcpStream::connect(&it.login).is_ok());
        for addresses in running {
            let mut client = self.user.connect(&addresses.login, RESPONSE_DEADLINE)?;
            let fetch = requests::fetch_request(&self.producers.topic.name, 0);
            if client.call(requests::FETCH_VERSION, &fetch)?.throttle_time_ms == 0 {
                return Err(format!("{} does not enforce a quota", addresses.login).into());
            }
        }
        let next = QUOTAS[(self.changes.fetch_add(1, Ordering::Relaxed) + 1) % QUOTAS.len()];
        let span = Span::begin();
        site.run(&format!("quota set --user {} {next}", self.user.name))?;
        self.quotas.lock().push(span.end(), next);
        self.producers.audit(site)
    }

    fn clients(&mut self) -> Vec<&mut Clients> {
        self.producers.clients()
    }

    fn stop(&mut self, site: &Site) -> Tested {
        // The producers could not deliver their backlog in time. The restore brings the quotas back.
        site.run(&format!("quota delete --user {}", self.user.name))?;
        Clients::stop_all(self.clients())
    }

    fn rewind(&mut self, site: &Site, restore: &Restore) -> Tested {
        let request = DescribeClientQuotasRequest::default();
        let entries = RawClient::connect(&site.plain())?.call(1, &request)?.entries;
        let name = Some(self.user.name.as_str());
        let own = entries.iter().flatten().filter(|it| it.entity[0].entity_name.as_deref() == name);
        let found: Vec<_> =
            own.flat_map(|it| &it.values).map(|it| format!("{}={}", it.key, it.value)).collect();
        self.quotas.get_mut().rewind(restore.instant_ms, &found, |quotas| {
            quotas.split(' ').all(|quota| found.iter().any(|it| it == quota))
        })?;
        self.producers.rewind(site, restore)
    }

    fn finish(self: Box<Self>, site: &Site) -> Tested<String> {
        site.run(&format!("quota delete --user {}", self.user.name))?;
        let records = self.producers.stop()?.len();
        Ok(format!("{records} records, {} changes of quotas", self.changes.into_inner()))
    }
}
