//! Random histories with lost decisions, compactions and restarts, against a plain list of versions.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;

const SUBJECTS: [&str; 4] = [":.eu:a", "a", "b", "c"];

#[derive(Clone)]
struct Row {
    subject: &'static str,
    version: i32,
    id: u32,
    schema: usize,
    is_deleted: bool,
}

/// The rules of Confluent's API without references, levels and modes. Its counter is never lost.
#[derive(Clone, Default)]
struct Model {
    rows: Vec<Row>,
    last_id: u32,
}

impl Model {
    fn register(&mut self, subject: &'static str, schema: usize) -> (i32, u32) {
        let own = || self.rows.iter().filter(|it| it.subject == subject);
        if let Some(row) = own().find(|it| it.schema == schema && !it.is_deleted) {
            return (row.version, row.id);
        }
        let version = own().map(|it| it.version).max().unwrap_or(0) + 1;
        let is_near = |it: &&Row| it.subject.starts_with(':') == subject.starts_with(':');
        let known = self.rows.iter().filter(is_near).find(|it| it.schema == schema);
        let id = known.map_or(self.last_id + 1, |it| it.id);
        self.last_id = self.last_id.max(id);
        self.rows.retain(|it| (it.subject, it.id) != (subject, id));
        self.rows.push(Row { subject, version, id, schema, is_deleted: false });
        (version, id)
    }

    fn delete(
        &mut self,
        subject: &str,
        version: Option<i32>,
        is_permanent: bool,
    ) -> Result<Vec<i32>, u32> {
        let is_meant =
            |it: &Row| it.subject == subject && version.is_none_or(|at| at == it.version);
        let meant = |is_deleted| {
            let rows = self.rows.iter().filter(|it| is_meant(it) && it.is_deleted == is_deleted);
            rows.map(|it| it.version).collect::<Vec<_>>()
        };
        let (live, deleted) = (meant(false), meant(true));
        let of_version = 2 * u32::from(version.is_some());
        if self.rows.iter().all(|it| it.subject != subject) {
            Err(40401)
        } else if live.is_empty() && deleted.is_empty() {
            Err(40402)
        } else if live.is_empty() != is_permanent {
            Err(40404 + u32::from(is_permanent) + of_version)
        } else if is_permanent {
            self.rows.retain(|it| !is_meant(it));
            Ok(deleted)
        } else {
            self.rows.iter_mut().filter(|it| is_meant(it)).for_each(|it| it.is_deleted = true);
            Ok(live)
        }
    }

    fn all(&self) -> Vec<(String, i32, u32, bool)> {
        let rows =
            self.rows.iter().map(|it| (it.subject.to_owned(), it.version, it.id, it.is_deleted));
        let mut rows: Vec<_> = rows.collect();
        rows.sort_unstable();
        rows
    }
}

#[test]
fn random_histories_equal_the_model_and_give_no_id_twice() {
    let schemas = ["a", "b", "c", "d", "e", "f"].map(|field| record(&[field]));
    let mut removed_newest = 0;
    for seed in 0..20 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut scene = Scene::default();
        let mut model = Model::default();
        scene.set_level(Some(names::GLOBAL), Level::None);
        for step in 0..150 {
            let subject = SUBJECTS[random.random_range(0..SUBJECTS.len())];
            // The leader loses its leadership before the commit.
            let before = random.random_ratio(1, 10).then(|| model.clone());
            scene.commits = before.as_ref().map(|_| 0);
            match random.random_range(0..10) {
                0..3 => {
                    let schema = random.random_range(0..schemas.len());
                    let result = scene.register(subject, schemas[schema].clone());
                    assert_eq!(
                        result,
                        Ok(model.register(subject, schema)),
                        "seed {seed}, step {step}"
                    );
                }
                3..9 => {
                    let version = random.random::<bool>().then(|| random.random_range(1..4));
                    let is_permanent = random.random();
                    let expected = model.delete(subject, version, is_permanent);
                    assert_eq!(
                        scene.delete(subject, version, is_permanent),
                        expected,
                        "seed {seed}, step {step}"
                    );
                }
                _ => {
                    scene.compact_and_restart(
                        random.random_range(scene.log.len() * 3 / 4..=scene.log.len()),
                    );
                    removed_newest += usize::from(scene.registry.highest_id() < model.last_id);
                }
            }
            model = before.unwrap_or(model);
            assert_eq!(scene.all(), model.all(), "seed {seed}, step {step}");
            for id in 1..=model.last_id {
                let is_known =
                    model.rows.iter().any(|it| it.id == id && !it.subject.starts_with(':'));
                assert_eq!(
                    scene.find(id, "").is_some(),
                    is_known,
                    "seed {seed}, step {step}, id {id}"
                );
            }
        }
    }
    assert!(removed_newest > 0, "no history has compacted the highest id away");
}
