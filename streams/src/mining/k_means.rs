//! Clusters the centers of a summary.
//!
//! There are two ways. *k-means* gives the requested number of clusters, each around its mean, as the best of
//! several starts (Lloyd, "Least Squares Quantization in PCM", 1982, with the starts of Arthur and
//! Vassilvitskii, "k-means++", 2007). *Single linkage* gives clusters of any shape, in which each center has
//! another one close by.

use super::centres::{Centre, Scale};
use super::random::Random;

const STARTS: u64 = 10;
/// The most rounds per start. Nearly all converge long before.
const ROUNDS_MAX: usize = 20;

/// The cluster of each center, numbered from 0: `count` clusters, or fewer if there are fewer distinct
/// centers.
pub(crate) fn k_means<const N: usize>(
    centres: &[Centre<N>],
    scale: Scale<N>,
    count: usize,
) -> Vec<usize> {
    let starts = (0..STARTS).map(|seed| {
        let means = seeds(centres, scale, count, &mut Random::new(seed));
        converge(centres, scale, means)
    });
    let best = starts.min_by(|(one, _), (other, _)| one.total_cmp(other));
    best.map_or_else(Vec::new, |(_, clusters)| clusters)
}

/// The initial means: each is a center that is probably far from the previous ones.
fn seeds<const N: usize>(
    centres: &[Centre<N>],
    scale: Scale<N>,
    count: usize,
    random: &mut Random,
) -> Vec<[f64; N]> {
    let mut losses: Vec<f64> = centres.iter().map(|centre| centre.weight).collect();
    let mut means = Vec::new();
    while means.len() < count {
        let mut left = random.unit() * losses.iter().sum::<f64>();
        let drawn = losses.iter().position(|loss| {
            left -= loss;
            left < 0.0
        });
        let Some(drawn) = drawn else { break };
        let mean = centres[drawn].mean;
        for (loss, centre) in losses.iter_mut().zip(centres) {
            let own = centre.weight * scale.distance(&centre.mean, &mean);
            *loss = if means.is_empty() { own } else { own.min(*loss) };
        }
        means.push(mean);
    }
    means
}

/// Moves each mean to the middle of its centers until none moves. Returns the loss, and the cluster of each
/// center.
fn converge<const N: usize>(
    centres: &[Centre<N>],
    scale: Scale<N>,
    mut means: Vec<[f64; N]>,
) -> (f64, Vec<usize>) {
    let mut clusters = vec![0; centres.len()];
    let mut loss = f64::INFINITY;
    for _ in 0..ROUNDS_MAX {
        let mut now = 0.0;
        let mut sums = vec![Centre { weight: 0.0, mean: [0.0; N] }; means.len()];
        for (cluster, centre) in clusters.iter_mut().zip(centres) {
            let distances = means.iter().map(|mean| scale.distance(mean, &centre.mean)).enumerate();
            let nearest = distances.min_by(|(_, one), (_, other)| one.total_cmp(other));
            let Some((at, distance)) = nearest else { return (loss, clusters) };
            *cluster = at;
            now += centre.weight * distance;
            sums[at].absorb(centre);
        }
        if now >= loss {
            break;
        }
        loss = now;
        let moved = means.iter_mut().zip(&sums).filter(|(_, sum)| sum.weight > 0.0);
        moved.for_each(|(mean, sum)| *mean = sum.mean);
    }
    (loss, clusters)
}

/// The cluster of each center. Two centers are in the same one if a chain of others connects them, each
/// closer than `distance` to the next.
pub(crate) fn link<const N: usize>(
    centres: &[Centre<N>],
    scale: Scale<N>,
    distance: f64,
) -> Vec<usize> {
    let mut clusters = vec![usize::MAX; centres.len()];
    let mut count = 0;
    for first in 0..centres.len() {
        if clusters[first] != usize::MAX {
            continue;
        }
        clusters[first] = count;
        let mut reached = vec![first];
        while let Some(at) = reached.pop() {
            for other in 0..centres.len() {
                let apart = scale.distance(&centres[at].mean, &centres[other].mean);
                if clusters[other] == usize::MAX && apart < distance * distance {
                    clusters[other] = count;
                    reached.push(other);
                }
            }
        }
        count += 1;
    }
    clusters
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::f64::consts::{PI, TAU};

    use super::*;
    use crate::mining::centres::Summary;

    const SEEDS: u64 = 24;
    const RECORDS: usize = 2000;

    type Point = [f64; 2];

    /// A random number with the standard normal distribution (Box and Muller, 1958).
    fn normal(random: &mut Random) -> f64 {
        (-2.0 * (1.0 - random.unit()).ln()).sqrt() * (TAU * random.unit()).cos()
    }

    /// How well two partitions agree (the adjusted Rand index: Hubert and Arabie, 1985): 1 if they are equal,
    /// about 0 if they are independent.
    fn agreement(one: &[usize], other: &[usize]) -> f64 {
        let pairs = |counts: HashMap<(usize, usize), f64>| -> f64 {
            counts.values().map(|count| count * (count - 1.0) / 2.0).sum()
        };
        let count = |of: &dyn Fn(usize, usize) -> (usize, usize)| {
            let mut counts = HashMap::new();
            for (one, other) in one.iter().zip(other) {
                *counts.entry(of(*one, *other)).or_insert(0.0) += 1.0;
            }
            pairs(counts)
        };
        let both = count(&|one, other| (one, other));
        let (left, right) = (count(&|one, _| (one, 0)), count(&|_, other| (other, 0)));
        let expected = left * right / count(&|_, _| (0, 0));
        (both - expected) / (f64::midpoint(left, right) - expected)
    }

    /// Five groups that may touch. The second feature is a hundred times as large.
    fn groups(random: &mut Random) -> Vec<(Point, usize)> {
        let mut means: Vec<Point> = Vec::new();
        while means.len() < 5 {
            let mean = [random.unit(), random.unit()];
            let apart = |it: &Point| (it[0] - mean[0]).hypot(it[1] - mean[1]) > 0.25;
            if means.iter().all(apart) {
                means.push(mean);
            }
        }
        let mut record = |_| {
            let group = (random.unit() * 5.0) as usize;
            let mean = means[group];
            let (x, y) = (normal(random) * 0.035, normal(random) * 0.035);
            ([mean[0] + x, 100.0 * (mean[1] + y)], group)
        };
        (0..RECORDS).map(&mut record).collect()
    }

    /// The merged summary of four tasks, each of which gets most records of some groups.
    fn summary_of(records: &[(Point, usize)], size: usize, random: &mut Random) -> Summary<2> {
        let mut tasks = vec![Summary::new(size); 4];
        for (mean, group) in records {
            let task = if random.unit() < 0.8 { *group } else { random.next() as usize };
            tasks[task % 4].learn(Centre { weight: 1.0, mean: *mean });
        }
        let mut whole = Summary::new(size * 4);
        let centres = tasks.iter().flat_map(|task| &task.centres);
        centres.for_each(|centre| _ = whole.learn(*centre));
        whole.scale = Scale::of(&whole.centres);
        whole
    }

    /// The cluster of the center that is nearest to each record.
    fn assign(records: &[(Point, usize)], centres: &Summary<2>, clusters: &[usize]) -> Vec<usize> {
        let nearest = |mean| centres.nearest(mean).map_or(0, |(at, _)| clusters[at]);
        records.iter().map(|(mean, _)| nearest(mean)).collect()
    }

    #[test]
    fn centres_of_four_tasks_are_as_good_as_all_records() {
        let (mut sum, mut worst) = (0.0, 1.0_f64);
        for seed in 0..SEEDS {
            let mut random = Random::new(seed);
            let records = groups(&mut random);
            let truth: Vec<_> = records.iter().map(|(_, group)| *group).collect();
            let summary = summary_of(&records, 25, &mut random);
            let clusters = k_means(&summary.centres, summary.scale, 5);
            let found = agreement(&truth, &assign(&records, &summary, &clusters));

            let all: Vec<_> =
                records.iter().map(|(mean, _)| Centre { weight: 1.0, mean: *mean }).collect();
            let exact = agreement(&truth, &k_means(&all, Scale::of(&all), 5));
            assert!(found > exact - 0.01, "seed {seed}: {found}, and {exact} with all records");
            sum += found;
            worst = worst.min(found);
        }
        assert!(sum / SEEDS as f64 > 0.995 && worst > 0.99, "{sum} of {SEEDS}, at least {worst}");
    }

    #[test]
    fn two_moons_are_found_by_links_alone() {
        for seed in 0..SEEDS {
            let mut random = Random::new(seed);
            let mut record = |n| {
                let moon = n % 2;
                let angle = PI * random.unit();
                let (x, y) = (normal(&mut random) * 0.05, normal(&mut random) * 0.05);
                let mean = match moon {
                    0 => [angle.cos() + x, angle.sin() + y],
                    _ => [1.0 - angle.cos() + x, 0.5 - angle.sin() + y],
                };
                (mean, moon)
            };
            let records: Vec<_> = (0..RECORDS).map(&mut record).collect();
            let truth: Vec<_> = records.iter().map(|(_, moon)| *moon).collect();
            let summary = summary_of(&records, 50, &mut random);
            let linked = link(&summary.centres, summary.scale, 0.3);
            let linked = assign(&records, &summary, &linked);
            let found = agreement(&truth, &linked);
            assert!(found > 0.99, "seed {seed}: {found}");
            let around = assign(&records, &summary, &k_means(&summary.centres, summary.scale, 2));
            let found = agreement(&truth, &around);
            assert!(found < 0.8, "seed {seed}: k-means cannot do that, but {found}");
        }
    }

    #[test]
    fn there_are_no_more_clusters_than_places() {
        let centres = [[1.0], [1.0], [2.0]].map(|mean| Centre { weight: 1.0, mean });
        let clusters = k_means(&centres, Scale::of(&centres), 5);
        assert!(clusters[0] == clusters[1] && clusters[1] != clusters[2], "{clusters:?}");
        assert!(k_means::<1>(&[], Scale([1.0]), 5).is_empty());
    }
}
