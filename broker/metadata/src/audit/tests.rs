//! Tests of the outbox.

use super::*;
use crate::MetadataImage;
use crate::records::MetadataRecord;

fn apply(image: &mut MetadataImage, record: &MetadataRecord) {
    let decoded = MetadataRecord::decode(&record.encode()).unwrap();
    image.apply(image.applied, decoded).unwrap();
}

fn add(image: &mut MetadataImage, id: &str) {
    let event = Box::new(Event { id: id.to_owned(), ..Event::default() });
    apply(image, &MetadataRecord::Audit { number: image.audit.next_number(), event });
}

#[test]
fn outbox_survives_a_snapshot_and_loses_only_copied_events() {
    let mut image = MetadataImage::default();
    for id in ["a", "b", "c"] {
        add(&mut image, id);
    }
    let copied = MetadataRecord::AuditCopied { through: image.audit.number_of("a").unwrap() };
    apply(&mut image, &copied);
    let mut restored = MetadataImage::default();
    let mut repeated = image.clone();
    for record in image.snapshot() {
        apply(&mut restored, &record);
        apply(&mut repeated, &record);
    }
    assert_eq!((&restored.audit, &repeated.audit), (&image.audit, &image.audit));
    assert!(image.audit.iter().map(|(event, _)| &event.id).eq(["b", "c"]));
    let copied = MetadataRecord::AuditCopied { through: image.audit.number_of("c").unwrap() };
    apply(&mut image, &copied);
    assert_eq!(*image.audit, Outbox::default());
    add(&mut image, "d");
    assert_eq!(image.audit.number_of("a"), None, "its number is now that of another");
}
