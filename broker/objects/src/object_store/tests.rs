//! Tests of directories, and of what all stores have in common.

#![allow(clippy::disallowed_methods, reason = "these files are not on a disk of the node")]

use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::time::SystemTime;

use super::*;

mod buckets;
mod conformance;

fn stores() -> Arc<ObjectStores> {
    ObjectStores::new(StoreConfig::default(), Keys::default(), StoreMetrics::default())
}

fn url_of(path: &Path) -> StoreUrl {
    path.to_str().unwrap().parse().unwrap()
}

#[track_caller]
fn assert_fails<T: fmt::Debug>(result: Result<T, StoreError>, expected: &str) {
    let StoreError::Failed(text) = result.unwrap_err() else {
        panic!("not found, instead of: {expected}")
    };
    assert!(text.contains(expected) && !text.contains("CANARY"), "{text}");
}

#[tokio::test]
async fn directory_conforms_and_is_private() {
    let root = tempfile::tempdir().unwrap();
    let base = root.path().join("id");
    let store = stores().open(&url_of(&base));
    conformance::check(&*store).await;
    for name in ["", "a", CLUSTER] {
        assert_eq!(base.join(name).metadata().unwrap().permissions().mode() & 0o077, 0);
    }
    assert!(!base.join("a/b").exists());
    for name in ["../id/cluster", "/etc/passwd", "a//b", ".partial/x", "", "x".repeat(257).as_str()]
    {
        assert_fails(store.get(name, None).await, "invalid object name");
        assert_fails(store.list(&format!("{name}/")).await, "invalid object name");
    }
}

#[tokio::test]
async fn missing_mount_is_not_written() {
    let root = tempfile::tempdir().unwrap();
    let stores = stores();
    let mount = root.path().join("mount");
    let store = stores.open(&url_of(&mount.join("id")));
    assert_fails(store.put(CLUSTER, Bytes::new()).await, "mount does not exist");
    assert_fails(store.get(CLUSTER, None).await, "mount does not exist");
    fs::create_dir(&mount).unwrap();
    assert_fails(store.put("a/b", Bytes::new()).await, "id does not exist");
    assert!(store.head(CLUSTER).await.is_err());
    let StoreMetrics { succeeded, not_found, failed } = &stores.metrics;
    assert_eq!([succeeded.get(), not_found.get(), failed.get()], [0, 1, 3]);
}

#[tokio::test]
async fn only_abandoned_partial_files_are_removed() {
    let root = tempfile::tempdir().unwrap();
    let store = stores().open(&url_of(root.path()));
    let partials = root.path().join(".partial");
    fs::create_dir(&partials).unwrap();
    File::create(partials.join("old")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    File::create(partials.join("new")).unwrap();
    store.put("a/b", Bytes::new()).await.unwrap();
    assert_fails(store.put("a", Bytes::new()).await, "cannot write");
    let left: Vec<_> = partials.read_dir().unwrap().map(|it| it.unwrap().file_name()).collect();
    assert_eq!(left, ["new"]);
}

#[tokio::test]
async fn only_the_base_may_be_a_link() {
    let root = tempfile::tempdir().unwrap();
    let [real, base, node] = ["real", "base", "node"].map(|name| root.path().join(name));
    fs::create_dir(&real).unwrap();
    fs::create_dir(&node).unwrap();
    File::create(node.join("log")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    symlink(&real, &base).unwrap();
    let store = stores().open(&url_of(&base));
    store.put("a/b", Bytes::new()).await.unwrap();

    symlink(&node, real.join("a/directory")).unwrap();
    symlink(node.join("log"), real.join("a/file")).unwrap();
    assert_fails(store.list("a/").await, "symbolic link");
    assert_fails(store.get("a/file", None).await, "symbolic link");
    assert_fails(store.get("a/directory/log", None).await, "symbolic link");
    assert_fails(store.put("a/directory/log", Bytes::from("new")).await, "symbolic link");
    assert_fails(store.delete("a/directory/log").await, "symbolic link");
    store.delete("a/file").await.unwrap();
    fs::remove_dir(real.join(".partial")).unwrap();
    symlink(&node, real.join(".partial")).unwrap();
    assert_fails(store.put("a/b", Bytes::new()).await, "symbolic link");
    assert_eq!(node.join("log").metadata().unwrap().len(), 0);
}

#[tokio::test]
async fn object_that_is_written_in_parts_is_complete() {
    let root = tempfile::tempdir().unwrap();
    let store = stores().open(&url_of(root.path()));
    let data = Bytes::from(b"seven b".repeat(400_000));
    store.put("large", data.clone()).await.unwrap();
    assert_eq!(store.get("large", None).await.unwrap(), data);
}

#[tokio::test]
async fn hung_mount_times_out_and_does_not_prevent_a_stop() {
    let threads = Threads::new("store", THREADS);
    let permits = Arc::new(Semaphore::new(1));
    let directory = Directory::new(&url_of(Path::new("/")), permits.clone());
    let (_release, released) = std::sync::mpsc::channel::<()>();
    let hung = threads.run(Box::pin(async move {
        directory.run("", Duration::from_millis(10), move |_, _| Ok(released.recv())).await
    }));
    assert_fails(hung.await.unwrap(), "has not responded");
    assert_eq!(permits.available_permits(), 0);
    threads.stop().await;
    assert_fails(threads.handle(), "is stopping");
}

#[tokio::test]
async fn url_resolves_to_its_only_cluster() {
    let root = tempfile::tempdir().unwrap();
    let stores = stores();
    let url = url_of(root.path());
    let [one, two] = ["one", "two"].map(|id| url.join(id).unwrap());
    fs::create_dir(root.path().join("other")).unwrap();
    assert_fails(stores.resolve(&one).await, "one does not exist");
    assert_fails(stores.resolve(&url).await, "has no backup");
    stores.open(&one).put(CLUSTER, Bytes::from("one")).await.unwrap();
    assert_eq!(stores.resolve(&url).await, Ok(one));
    stores.open(&two).put(CLUSTER, Bytes::new()).await.unwrap();
    assert_fails(stores.resolve(&url).await, "one, two");
    assert_eq!(stores.resolve(&two).await.unwrap(), two);
}

#[tokio::test]
async fn generation_identifies_a_cluster_without_its_marker() {
    let root = tempfile::tempdir().unwrap();
    let stores = stores();
    // A store may itself be named like the prefix of the generations.
    fs::create_dir_all(root.path().join("backup/id/backup/1-00000000-0")).unwrap();
    let (url, cluster) =
        (url_of(&root.path().join("backup")), url_of(&root.path().join("backup/id")));
    assert_eq!(stores.resolve(&url).await.unwrap(), cluster);
    assert_eq!(stores.resolve(&cluster).await.unwrap(), cluster);
    assert_fails(stores.resolve(&url_of(root.path())).await, "has no backup");
}

#[test]
fn restore_needs_a_listed_url() {
    assert_fails(stores().restore_url("/a"), "store.restore.urls");
    let config =
        StoreConfig { restore_urls: vec!["/a".parse().unwrap()], ..StoreConfig::default() };
    let stores = ObjectStores::new(config, Keys::default(), StoreMetrics::default());
    assert!(stores.restore_url("file:///a/id").is_ok());
    assert_fails(stores.restore_url("/ab"), "store.restore.urls");
}
