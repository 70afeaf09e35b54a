//! ACLs for ranges of addresses (KIP-1276).

use std::time::Duration;

use vltava_tests::harness::{Broker, BrokerOptions, RawClient, Release, Tested, process, requests};

use super::{PASSWORD, new_user};
use crate::suite::{BINARY, vltava};

pub(super) fn ranges_apply_after_finalizing() -> Tested {
    let mut broker = Broker::start(Release::First.options(BrokerOptions::new(BINARY).secured()))?;
    Release::Current.restart(&mut broker)?;
    let user = new_user(&broker)?;
    let run = |arguments: &str| {
        let mut command = vltava();
        command.args(arguments.split(' ')).args(["--bootstrap", broker.bootstrap()]);
        process::run(&mut command, b"", Duration::from_mins(1))
    };
    let acl =
        |verb: &str, host: &str| format!("acl {verb} User:{user} describe --topic t --host {host}");
    let rejected = run(&acl("allow", "127.0.0.4/30"))?;
    assert!(rejected.stderr.contains("requires cluster version 6"), "{rejected:?}");

    // After each command, the last bytes of the addresses that have access.
    for (command, expected) in [
        ("topic create t".to_owned(), &[][..]),
        ("cluster finalize".to_owned(), &[]),
        (acl("allow", "::/0"), &[]),
        (acl("allow", "127.0.0.4/30"), &[4_u8, 5, 6, 7]),
        (acl("deny", "127.0.0.7/31"), &[4, 5]),
        (acl("remove", "127.0.0.7/31"), &[4, 5, 6, 7]),
    ] {
        let output = run(&command)?;
        assert!(output.status.success(), "{output:?}");
        for last in 3..=8_u8 {
            let listener = broker.listener("SASL_PLAINTEXT")?;
            let mut client = RawClient::connect_from([127, 0, 0, last].into(), listener)?;
            client.log_in(&user, PASSWORD)?;
            let code = client.call(12, &requests::metadata_request(&["t"]))?.topics[0].error_code;
            assert_eq!(code, if expected.contains(&last) { 0 } else { 29 }, "{command}: {last}");
        }
    }
    for (host, expected) in
        [("*", "repeat this with --host"), ("127.0.0.8", "--topic t --host 127.0.0.8")]
    {
        let output = run(&acl("explain", host))?;
        assert!(output.stdout.contains(expected), "{output:?}");
    }
    Ok(())
}
