//! Backups in a bucket of a real S3 server.

use std::thread;

use vltava_base::telemetry::metrics::StoreMetrics;
use vltava_objects::object_store::{Keys, ObjectStores, StoreConfig, StoreUrl};
use vltava_tests::harness::cluster::LoadedCluster;
use vltava_tests::harness::reader::read_topic;
use vltava_tests::harness::s3::{Fault, Proxy, Server};
use vltava_tests::harness::{
    BrokerOptions, Cluster, Need, Shared, Suite, Tested, eventually, good_client,
};

use super::{
    CREDENTIALS, Cli, FREEZE_MS_MAX, SECRET_KEY, UNREACHABLE, execute, expect_failure, start_with,
};

#[allow(clippy::unwrap_used, reason = "it is a part of the node's unit tests")]
#[path = "../../../../broker/objects/src/object_store/tests/conformance.rs"]
mod conformance;

/// No server listens here.
const NOWHERE: &str = "http://127.0.0.1:1";

pub(super) fn add(suite: &mut Suite) {
    let server = Shared::new(4, Server::start);
    let needs = Need::s3();
    suite.add_with(&server, bucket_behaves_like_every_store).needs(needs);
    suite.add_with(&server, outage_delays_no_record_and_is_a_finding).needs(needs).takes(25, 70);
    suite.add_with(&server, idle_cluster_costs_one_put_per_point).needs(needs).takes(4, 30);
    suite
        .add_with(&server, point_that_expires_during_verify_is_no_damage)
        .needs(needs)
        .takes(4, 30);
    suite.add_with(&server, wrong_url_or_credentials_are_named).needs(needs).takes(6, 30);
    suite
        .add_with(&server, missing_bucket_and_missing_backups_are_findings)
        .needs(needs)
        .takes(3, 30);
}

fn bucket_behaves_like_every_store(server: &Server) -> Tested {
    let config = StoreConfig { endpoint: Some(server.endpoint()), ..StoreConfig::default() };
    let variables = CREDENTIALS.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let stores = ObjectStores::with_variables(
        config,
        Keys::default(),
        StoreMetrics::default(),
        variables.into(),
    );
    let store = stores.open(&server.create_store()?.parse::<StoreUrl>()?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(conformance::check(&*store));
    Ok(())
}

fn outage_delays_no_record_and_is_a_finding(server: &Server) -> Tested {
    let url = server.create_store()?;
    let proxy = Proxy::start(server)?;
    let set = |options: BrokerOptions| options.set("store.endpoint", &proxy.endpoint);
    let await_point = || {
        eventually("a periodic backup is complete", || {
            Ok(proxy.take_puts().iter().any(|line| line.contains("_complete")))
        })
    };
    let (source_nodes, source) = start_with(3, &url, set)?;
    let loaded = LoadedCluster::start(source_nodes)?;
    source.run("config alter cluster --set backup.interval.ms=1000")?;
    await_point()?;

    let before = loaded.count();
    proxy.set(Some(Fault::PacksHang));
    eventually("an upload hangs", || Ok(proxy.has_hanging_request()))?;
    loaded.await_progress()?;
    source.run("topic create during-the-upload")?;
    proxy.set(Some(Fault::Down));
    source.fail("backup now", UNREACHABLE)?;
    loaded.await_progress()?;
    // A record that waits for the timeout of a freeze or of a request takes longer.
    let delay_ms = loaded.longest_delay_ms(before);
    assert!(delay_ms < FREEZE_MS_MAX * 9 / 10, "a record has waited for {delay_ms} ms");
    let topics = loaded.topics.clone();
    let source_nodes = loaded.finish()?;
    eventually("the outage is a finding", || source.has_finding(UNREACHABLE))?;

    proxy.set(None);
    await_point()?;
    eventually("the finding ends", || Ok(!source.has_finding(UNREACHABLE)?))?;
    source.back_up()?;
    let read = |cli: &Cli| {
        topics.iter().map(|topic| read_topic(&cli.bootstrap, topic, 3)).collect::<Tested<Vec<_>>>()
    };
    let records = read(&source)?;
    check_secret_is_hidden(&source_nodes)?;
    drop(source_nodes);

    source.run(&format!("backup verify --from URL --endpoint {}", proxy.endpoint))?;
    let (target_nodes, target) = start_with(2, &url, set)?;
    target.run("restore start --from URL")?;
    assert_eq!(read(&target)?, records);
    topics.iter().try_for_each(|topic| target_nodes.await_in_sync(topic, 2))?;
    check_secret_is_hidden(&target_nodes)
}

fn idle_cluster_costs_one_put_per_point(server: &Server) -> Tested {
    let url = server.create_store()?;
    let proxy = Proxy::start(server)?;
    let (_nodes, cli) = start_with(1, &url, |it| it.set("store.endpoint", &proxy.endpoint))?;
    cli.run("topic create orders --partitions 3")?;
    cli.run("produce orders --value first")?;
    assert_eq!(proxy.take_puts().len(), 0, "backups are off");
    cli.back_up()?;
    assert_eq!(proxy.take_puts().iter().filter(|line| line.contains("/packs/")).count(), 1);
    for _ in 0..3 {
        let point = cli.back_up()?;
        let puts = proxy.take_puts();
        assert!(puts.len() == 1 && puts[0].contains(&format!("/points/{point}")), "{puts:?}");
    }
    Ok(())
}

fn point_that_expires_during_verify_is_no_damage(server: &Server) -> Tested {
    let url = server.create_store()?;
    let (nodes, cli) = start_with(1, &url, |it| it.set("store.endpoint", &server.endpoint()))?;
    cli.run("topic create orders")?;
    cli.run("produce orders --value first")?;
    cli.back_up()?;
    let newer = cli.json("backup now --full")?;
    let time = vltava_metadata::time::show(serde_json::from_value(newer["time"].clone())?);

    // The command reads the newer point first, and waits for its pack.
    let proxy = Proxy::start(server)?;
    proxy.set(Some(Fault::PacksHang));
    let verify = format!("backup verify --from URL --endpoint {}", proxy.endpoint);
    let mut verify = cli.command(&verify);
    let verify = thread::spawn(move || execute(&mut verify).map_err(|it| format!("{it:?}")));
    eventually("the command reads a pack", || Ok(proxy.has_hanging_request()))?;
    let admin = nodes.brokers()[0].admin();
    cli.run(&format!("backup expire --admin {admin} --before {time} --accept-loss"))?;
    proxy.set(None);

    let output = verify.join().map_err(|_| "the thread of the command has panicked")??;
    assert!(output.status.success(), "{output:?}");
    assert!(output.stdout.contains("1 restore point, 1 complete and intact"), "{output:?}");
    assert!(output.stderr.contains("1 restore point expired during the check"), "{output:?}");
    Ok(())
}

fn wrong_url_or_credentials_are_named(server: &Server) -> Tested {
    const INVALID: &str = "the credentials are invalid";
    let url = server.create_store()?;
    let endpoint = server.endpoint();
    let wrong_key = format!("{SECRET_KEY}-mistyped");
    let (nodes, cli) = start_with(1, &url, |options| {
        options
            .set("store.endpoint", &endpoint)
            .environment("AWS_SECRET_ACCESS_KEY", &wrong_key)
            .argument("--log-level=debug")
    })?;
    cli.fail("backup now", INVALID)?;
    cli.fail("restore start --from URL", INVALID)?;
    let with_login = format!("s3://user:{SECRET_KEY}@bucket");
    cli.fail(&format!("restore start --from {with_login}"), "come from the environment")?;
    good_client::check(&cli.bootstrap)?;
    check_secret_is_hidden(&nodes)?;

    let list =
        |from: &str| cli.command(&format!("backup list --from {from} --endpoint {endpoint}"));
    for (from, cause) in [
        ("URL", "has no backup"),
        ("s3://no-such-bucket", "the bucket in the URL does not exist"),
        ("ftp://bucket", "expected s3://"),
        (with_login.as_str(), "come from the environment"),
    ] {
        expect_failure(&mut list(from), cause)?;
    }
    cli.fail(&format!("backup list --from URL --endpoint {NOWHERE}"), UNREACHABLE)?;
    let mut from_environment = cli.command("backup list --from URL");
    expect_failure(from_environment.env("VLTAVA_STORE_ENDPOINT", &endpoint), "has no backup")?;
    expect_failure(list("URL").env("AWS_SECRET_ACCESS_KEY", &wrong_key), INVALID)?;
    // A machine in a cloud would otherwise use the credentials of its own role.
    expect_failure(
        list("URL").env_clear().env("AWS_METADATA_ENDPOINT", NOWHERE),
        "there are no credentials (set AWS_ACCESS_KEY_ID",
    )
}

fn missing_bucket_and_missing_backups_are_findings(server: &Server) -> Tested {
    let set = |options: BrokerOptions| options.set("store.endpoint", &server.endpoint());
    let (_nodes, cli) = start_with(1, "s3://no-such-bucket", set)?;
    cli.run("topic create clicks --config remote.storage.enable=true")?;
    cli.run("topic create scratch --config backup.enable=false")?;
    eventually("the bucket is a problem", || cli.has_finding("bucket in the URL does not exist"))?;
    cli.fail("doctor --all", "clicks")?;
    cli.fail("doctor --all", "backup.enable=false")
}

fn check_secret_is_hidden(cluster: &Cluster) -> Tested {
    for (node, broker) in (1..).zip(cluster.brokers()) {
        let overview = cluster.get_admin(node, "/console/api/overview?all=true")?;
        for text in [broker.stderr()?, cluster.metrics(node)?, overview] {
            assert!(!text.contains(SECRET_KEY), "{text}");
        }
    }
    Ok(())
}
