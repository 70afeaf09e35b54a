//! A user who keeps changing a setting, through each node in turn. The audit log has every acknowledged
//! change once, in order, and with the rule that has allowed it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::Duration;

use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::protocol::StrBytes;
use parking_lot::Mutex;
use vltava_metadata::audit::Event;

use super::{Counters, PAUSE, Restore, Started, Workload};
use crate::chaos::site::{Change, Site, TOPIC_RESOURCE, User};
use crate::harness::timeline::Span;
use crate::harness::{Clients, Tested, audit, until};

/// The number of a change is its value of this key.
const KEY: &str = "file.delete.delay.ms";
const TIMEOUT: Duration = Duration::from_secs(5);

struct Audited {
    name: String,
    ledger: Arc<Mutex<Ledger>>,
    writer: Clients,
}

#[derive(Default)]
struct Ledger {
    /// All attempts, by their number.
    changes: Vec<Span>,
    acknowledged: Vec<u64>,
    /// The changes that were sent after a point which was then restored.
    lost: Vec<u64>,
}

impl Ledger {
    /// Forgets the changes after an instant, and checks the restored value of the setting.
    fn rewind(&mut self, instant_ms: i64, setting: u64) -> Tested {
        let Self { changes, acknowledged, lost } = self;
        let numbers = 0..changes.len() as u64;
        lost.extend(numbers.clone().filter(|it| changes[*it as usize].is_after(instant_ms)));
        acknowledged.retain(|it| changes[*it as usize].is_before(instant_ms) || *it == setting);
        let last = acknowledged.last();
        let is_overwritten = acknowledged.contains(&setting) && last != Some(&setting);
        if is_overwritten || lost.contains(&setting) || !numbers.contains(&setting) {
            return Err(format!("the restored setting {setting} is not that of the point").into());
        }
        Ok(())
    }
}

pub(super) fn start(site: &Site, name: &str) -> Started {
    let user = site.add_user(name)?;
    site.run(&format!("acl allow User:{name} alter-configs --topic {name}"))?;
    site.create_topic(name, &[], Change::AddPartitions)?;
    let ledger = Arc::<Mutex<Ledger>>::default();
    let shared = Arc::clone(&ledger);
    let writer = Clients::spawn(move |stop| {
        let first = shared.lock().changes.len() as u64;
        let nodes = (first..).zip(user.bootstrap.split(',').cycle());
        for (number, node) in nodes.take_while(|_| !stop.load(Ordering::Relaxed)) {
            let mut span = Span::begin();
            if change(&user, node, number).is_ok_and(|code| code == 0) {
                span = span.end();
                shared.lock().acknowledged.push(number);
            }
            shared.lock().changes.push(span);
            sleep(2 * PAUSE);
        }
        Ok(())
    });
    Ok(Box::new(Audited { name: name.to_owned(), ledger, writer }))
}

fn change(user: &User, node: &str, number: u64) -> Tested<i16> {
    let config = AlterableConfig::default()
        .with_name(StrBytes::from_static_str(KEY))
        .with_value(Some(number.to_string().into()));
    let resource = AlterConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(user.name.clone().into())
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    Ok(user.connect(node, TIMEOUT)?.call(1, &request)?.responses[0].error_code)
}

impl Workload for Audited {
    fn progress(&self) -> Tested<Counters> {
        self.writer.check()?;
        Ok(vec![("changes".to_owned(), self.ledger.lock().acknowledged.len() as u64)])
    }

    fn audit(&self, site: &Site) -> Tested {
        let name = &self.name;
        let acknowledged = self.ledger.lock().acknowledged.clone();
        let rule = format!("Allow User:{name} AlterConfigs on Topic {name}");
        let command = format!("audit --json --action topic.configure --result ok --user {name}");
        let number = |event: &Event| -> Tested<u64> {
            if event.rules != [rule.as_str()] {
                return Err(format!("an event has the wrong rule: {event:?}").into());
            }
            Ok(event.details["set"][KEY].as_str().ok_or("an event lacks its value")?.parse()?)
        };
        let found = until("the audit log has the last change", || {
            let Ok(output) = site.run(&command) else { return Ok(None) };
            let found = audit::events(&output)?.iter().map(number).collect::<Tested<Vec<_>>>()?;
            Ok(acknowledged.last().is_none_or(|last| found.contains(last)).then_some(found))
        })?;
        check(&acknowledged, &self.ledger.lock().lost, &found)
    }

    fn clients(&mut self) -> Vec<&mut Clients> {
        vec![&mut self.writer]
    }

    fn rewind(&mut self, site: &Site, restore: &Restore) -> Tested {
        let setting = site.setting(&self.name, KEY)?.parse()?;
        self.ledger.lock().rewind(restore.instant_ms, setting)?;
        self.audit(site)
    }

    fn finish(self: Box<Self>, site: &Site) -> Tested<String> {
        self.audit(site)?;
        self.writer.finish()?;
        Ok(format!("{} changes", self.ledger.lock().acknowledged.len()))
    }
}

/// A change without an acknowledgement may be anywhere in the audit log, but only once.
fn check(acknowledged: &[u64], lost: &[u64], found: &[u64]) -> Tested {
    if let Some(number) = found.iter().find(|number| lost.contains(number)) {
        return Err(format!("the audit log has change {number} from after a restored point").into());
    }
    let mut sorted = found.to_vec();
    sorted.sort_unstable();
    if let Some([twice, _]) = sorted.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(format!("the audit log has change {twice} twice").into());
    }
    let known = found.iter().filter(|number| acknowledged.binary_search(number).is_ok());
    if !known.eq(acknowledged) {
        return Err(format!("the audit log has {found:?} for {acknowledged:?}").into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::timeline::sent_at;

    #[test]
    fn check_rejects_a_lost_a_repeated_and_a_reordered_change() {
        let passes = |found: &[u64]| check(&[1, 3], &[4], found).is_ok();
        assert!(passes(&[1, 3]) && passes(&[1, 3, 2]));
        assert!(!passes(&[3]) && !passes(&[1, 2, 2, 3]) && !passes(&[3, 1]));
        assert!(!passes(&[1, 3, 4]), "a restore has kept a later change");
    }

    #[test]
    fn restored_setting_must_be_that_of_the_instant() {
        let passes = |setting| {
            let changes = [10, 20, 30, 40].map(sent_at).to_vec();
            let mut ledger = Ledger { changes, acknowledged: vec![0, 1, 2, 3], lost: Vec::new() };
            ledger.rewind(32, setting).is_ok()
        };
        assert_eq!([0, 1, 2, 3, 4].map(passes), [false, true, true, false, false]);
    }
}
