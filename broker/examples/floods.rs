//! Water levels of rivers: floods go to a topic of their own. `docs/develop/pipelines.md` explains it.

use vltava::{Broker, Config};
use vltava_streams::{Json, OnFault, Reject, Topology, json, utf8};

const FLOOD_CM: i64 = 400;

fn topology() -> Topology {
    let app = Topology::new("floods").on_fault(OnFault::DeadLetter("levels.rejected".into()));
    let (high, normal) = app
        .stream("levels", (utf8(), json()))
        .filter(|level| !level.key.starts_with("test-"))
        .try_map(json(), |level, out| {
            let cm = level.value.get("cm").and_then(Json::as_i64);
            out.json(&cm.ok_or_else(|| Reject::new("cm is missing"))?);
            Ok(())
        })
        .rejects_to("levels.rejected")
        .named("parse")
        .branch(|level| level.value.as_i64() >= Some(FLOOD_CM));
    high.to("floods");
    normal.to("levels.normal");
    app
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let config = Config::new()
        .data_dir("data")
        .listen("127.0.0.1:9092")
        .admin("127.0.0.1:9644")
        .log_level("info");
    let broker = Broker::start(config)?;
    let running = topology().run_in(&broker)?;
    println!("{}", running.explain());
    Ok(broker.run_until_stopped()?)
}

#[cfg(test)]
mod tests {
    use vltava_streams::REASON_HEADER;
    use vltava_streams::testing::{TestDriver, TestRecord};

    use super::*;

    #[test]
    fn readings_are_classified_by_level() {
        let mut driver = TestDriver::new(topology().build().unwrap());
        driver.send("levels", TestRecord::new("prague", r#"{"cm":412}"#));
        driver.send("levels", TestRecord::new("melnik", r#"{"cm":180}"#));
        driver.send("levels", TestRecord::new("melnik", "{}"));

        assert_eq!(driver.read("floods")[0].value_text(), Some("412"));
        assert_eq!(driver.read("levels.normal")[0].key_text(), Some("melnik"));
        let rejected = &driver.read("levels.rejected")[0];
        assert_eq!(rejected.header_text(REASON_HEADER), Some("cm is missing"));
    }
}
