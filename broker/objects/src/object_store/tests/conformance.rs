//! The behavior that every store must have.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use vltava_remote::store::{CLUSTER, Store, StoreError};

/// Checks an empty store, and leaves only the object `cluster` in it.
pub(super) async fn check(store: &dyn Store) {
    let missing = StoreError::NotFound(CLUSTER.to_owned());
    assert_eq!(store.get(CLUSTER, None).await, Err(missing.clone()));
    assert_eq!(store.head(CLUSTER).await, Err(missing));
    assert_eq!(store.list("a/").await, Ok(BTreeMap::new()));
    for (name, text) in
        [(CLUSTER, "id"), ("a/b/c", "old"), ("a/b/c", "01234"), ("a/d", ""), ("ab/e", "x")]
    {
        store.put(name, Bytes::from(text)).await.unwrap();
        assert_eq!(store.get(name, None).await.unwrap(), text);
        assert_eq!(store.head(name).await, Ok(text.len() as u64));
    }
    assert_eq!(store.get("a/b/c", Some(2..5)).await.unwrap(), "234");
    for range in [2..6, 5..6, Range { start: 2, end: 2 }] {
        assert!(matches!(store.get("a/b/c", Some(range)).await, Err(StoreError::Failed(_))));
    }
    assert_eq!(store.head("a/b").await, Err(StoreError::NotFound("a/b".to_owned())));
    let listed = BTreeMap::from([("a/b/c".to_owned(), 5), ("a/d".to_owned(), 0)]);
    let mut page = store.list_page("a/", None).await.unwrap();
    let mut paged = page.objects;
    while page.next.is_some() {
        page = store.list_page("a/", page.next).await.unwrap();
        paged.extend(page.objects);
    }
    assert_eq!(paged, listed);
    assert_eq!(store.list("a/").await, Ok(listed));
    assert_eq!(store.children("a/").await.unwrap(), ["b"]);
    assert_eq!(store.children("b/").await, Ok(Vec::new()));
    for name in ["a/b/c", "a/b/c", "a/d", "ab/e"] {
        assert_eq!(store.delete(name).await, Ok(()));
    }
    assert_eq!(store.list("a/").await, Ok(BTreeMap::new()));
}
