//! A short round of [`vltava_tests::chaos::disasters`].

use vltava_tests::chaos::disasters;
use vltava_tests::chaos::disasters::schedule::{Fault, MONTH_MS, Schedule, Target};
use vltava_tests::harness::Tested;

use crate::suite::BINARY;

pub(super) fn advice_after_disasters_loses_only_what_a_plan_names() -> Tested {
    let faults = vec![
        // Node 1 lacks records whose only other copies are then on a lost disk and on a missing volume.
        vec![Fault::Stop { node: 1 }, Fault::LoseDisk { node: 2 }, Fault::Unmount { node: 3 }],
        vec![
            Fault::Clock { node: 1, ahead_ms: MONTH_MS, jumps: false },
            Fault::Clock { node: 1, ahead_ms: -MONTH_MS, jumps: true },
            Fault::Move { node: 3 },
            Fault::Flip { node: 2, target: Target::Version, choice: 0 },
            Fault::Flip { node: 3, target: Target::Value, choice: 0 },
        ],
    ];
    disasters::run(BINARY, &Schedule { seed: 1, replicas_min: 1, survivor: 1, disasters: faults })
}
