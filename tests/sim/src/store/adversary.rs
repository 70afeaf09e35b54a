//! An adversary changes, removes, adds, swaps and replays the objects of a store. It knows all their content,
//! and has another cluster with the same keys, which encrypts anything for it.
//!
//! **Invariant:** with a key from the start, whatever a restore or a reader accepts is what the cluster has
//! written, and a restore continues above the numbers of all points that the adversary has left alone.
//! Without a key, the same forgeries must sometimes succeed, which shows that they are good ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use vltava_metadata::records::MetadataRecord;
use vltava_remote::catalog::{Catalog, Choice, Point, Wanted};
use vltava_remote::download::fetch;
use vltava_remote::encryption::{Cipher, Keyring};
use vltava_remote::lineage::Lineage;
use vltava_remote::load::read_pack;
use vltava_remote::manifest::{Highest, Manifest, Required};
use vltava_remote::names::{self, PointId, Serial};
use vltava_remote::pack::Pack;
use vltava_remote::store::Store;

use super::bucket::Bucket;
use super::checker::KnownPoint;
use super::metadata::key_of;
use super::site::Site;
use crate::checker::{Violation, violated};

/// The generator polynomial of CRC-32. Adding it anywhere leaves the checksum as it is.
const SAME_CRC: [u8; 5] = [0x41, 0x06, 0x71, 0xdb, 0x01];
const ATTACKS: usize = 4;

/// Attacks the store of a cluster that has stopped, several times. It leaves the store as it was.
pub(super) async fn attack(site: &Site) -> Result<(), Violation> {
    let bucket = &site.bucket;
    let original = bucket.with(|it| it.checker.objects.clone());
    for _ in 0..ATTACKS {
        let mut objects = original.clone();
        for _ in 0..=site.executor.below(3) {
            tamper(bucket, &mut objects);
        }
        let forged = bucket.with_objects(objects);
        let result = match check_restore(bucket, &forged).await {
            Ok(()) => check_segments(site, &forged).await,
            error => error,
        };
        match result {
            Err(violation) if site.config.has_key_from_start => return Err(violation),
            Err(_) => site.executor.hit("forgery accepted without a key"),
            Ok(()) if site.config.has_key_from_start => site.executor.hit("attack withstood"),
            Ok(()) => {}
        }
    }
    Ok(())
}

fn tamper(bucket: &Bucket, objects: &mut BTreeMap<String, Bytes>) {
    let executor = &bucket.executor;
    let all: Vec<_> = objects.keys().cloned().collect();
    if all.is_empty() {
        return;
    }
    let (name, other) = (executor.one_of(&all), executor.one_of(&all));
    let content = bucket.with(|it| it.checker.content_of(&name));
    match executor.below(8) {
        0 => _ = objects.remove(&name),
        1 => {
            let (first, second) = (objects[&name].clone(), objects[&other].clone());
            objects.extend([(name, second), (other, first)]);
        }
        2 => {
            let earlier = bucket.with(|it| it.objects_at(executor.within(0..executor.now())));
            objects.extend(earlier);
        }
        3 => _ = objects.insert(name.clone(), changed(bucket, &objects[&name])),
        4 | 5 => {
            let content = changed(bucket, &content.unwrap_or_default());
            objects.insert(name.clone(), forger(bucket).encrypt(&name, content));
        }
        _ => _ = forge_point(bucket, objects),
    }
}

/// Other bytes with the same length and CRC-32. Encryption alone would pass that change on to the content.
fn changed(bucket: &Bucket, data: &Bytes) -> Bytes {
    let mut data = data.to_vec();
    let at = bucket.executor.below(data.len().saturating_sub(SAME_CRC.len()).max(1));
    data.iter_mut().skip(at).zip(SAME_CRC).for_each(|(byte, change)| *byte ^= change);
    data.into()
}

/// No encryption, or that of the other cluster.
fn forger(bucket: &Bucket) -> Cipher {
    let keys = bucket.keyring().keys;
    let key = bucket.executor.one_of(&[None, keys.ids().next(), keys.newest()]);
    Keyring { keys, cluster_id: "other".into() }.cipher(key).expect("it has these keys")
}

/// Replaces a point and its packs, or adds one after it, with one more user and without the highest numbers.
fn forge_point(bucket: &Bucket, objects: &mut BTreeMap<String, Bytes>) -> Option<()> {
    let points: Vec<_> = bucket.with(|it| it.checker.listed().cloned().collect());
    let newest = points.iter().max_by_key(|it| it.id)?.clone();
    let oldest = points.iter().min_by_key(|it| it.id)?.clone();
    let point = bucket.executor.one_of(&[newest, oldest, bucket.executor.one_of(&points)]);
    let data = bucket.with(|it| it.checker.content_of(&point.id.object()))?;
    let manifest = Manifest::decode(point.id, data, &bucket.keyring(), Required::default()).ok()?;
    let (mut state, mut metadata) = (manifest.state().ok()?, point.metadata.clone());
    state.highest = Highest::default();
    metadata.push(MetadataRecord::User { name: "eve".to_owned(), credentials: BTreeMap::new() });
    let (id, predecessor, packs) = if bucket.executor.one_in(2) {
        (point.id, manifest.header.predecessor, &point.packs[..])
    } else {
        let serial = Serial { counter: point.id.serial.counter + 50, ..point.id.serial };
        (PointId { serial, ..point.id }, Some(point.id), &[][..])
    };
    if predecessor.is_none() {
        // It needs no other point, and those would show that the cluster has a key.
        objects.retain(|name, _| PointId::of_object(name).is_none());
    }
    let cipher = forger(bucket);
    for Pack { name, .. } in packs {
        let content = bucket.with(|it| it.checker.content_of(name))?;
        objects.insert(name.clone(), cipher.encrypt(name, content));
    }
    let data = Manifest::encode(id, predecessor, packs, &state, Some(&metadata), &cipher);
    objects.insert(id.object(), data);
    Some(())
}

/// Restores the newest point and a random one, if the catalog accepts them.
async fn check_restore(bucket: &Bucket, forged: &Bucket) -> Result<(), Violation> {
    let mut catalog = Catalog::list(forged, Required::by(&forged.keyring(), false)).await?;
    if catalog.points.is_empty() {
        return Ok(());
    }
    for wanted in [Wanted::Newest, Wanted::Point(bucket.executor.one_of(&catalog.points).serial)] {
        let Ok(Choice { point, .. }) = catalog.choose(wanted, None, true).await else {
            bucket.executor.hit("forged point rejected");
            continue;
        };
        let Some(known) = bucket.with(|it| it.checker.point(point.id)) else {
            violated!("{} is accepted, but the cluster has not written it", point.id.object());
        };
        if point.metadata != known.metadata {
            violated!("{} is accepted with forged metadata", point.id.object());
        }
        check_packs(bucket, forged, &point).await?;
        let (highest, _) = catalog.highest(&point).await?;
        let is_untouched = |point: &&Arc<KnownPoint>| {
            let object =
                |of: &Bucket| of.with(|it| it.checker.objects.get(&point.id.object()).cloned());
            object(bucket) == object(forged)
        };
        let listed: Vec<_> = bucket.with(|it| it.checker.listed().cloned().collect());
        let mut untouched = listed.iter().filter(is_untouched);
        if let Some(point) =
            untouched.find(|it| it.step.image.highest_schema_id > highest.schema_id)
        {
            violated!("a restore ignores the schema ids of {}", point.id.object());
        }
    }
    Ok(())
}

/// Compares the pieces that the loader accepts with those that the cluster has written.
async fn check_packs(bucket: &Bucket, forged: &Bucket, point: &Point) -> Result<(), Violation> {
    let cipher = forged.keyring().cipher(point.key)?;
    for pack in &point.packs {
        let Ok(pieces) = read_pack(forged, &cipher, pack).await else { continue };
        let written = bucket.with(|it| it.checker.content_of(&pack.name)).unwrap_or_default();
        if pack
            .pieces
            .iter()
            .map(|piece| piece.content(&written, 0))
            .ne(pieces.into_iter().map(Some))
        {
            violated!("{} is loaded with forged records", pack.name);
        }
    }
    Ok(())
}

/// Reads each object that a log refers to.
async fn check_segments(site: &Site, forged: &Bucket) -> Result<(), Violation> {
    let stores = Lineage(vec![Ok(Arc::new(forged.clone()))]);
    let segments: Vec<_> = site.world(|world| {
        let uploads = world.models.iter().enumerate().map(|(group, model)| {
            model.uploads().map(|segment| (key_of(group), segment)).collect::<Vec<_>>()
        });
        uploads.flatten().collect()
    });
    for (key, segment) in segments {
        let (name, Ok(content)) =
            (names::segment(key, &segment), fetch(&stores, key, &segment).await)
        else {
            continue;
        };
        if Some(content) != site.bucket.with(|it| it.checker.content_of(&name)) {
            violated!("a reader gets forged records from {name}");
        }
    }
    Ok(())
}
