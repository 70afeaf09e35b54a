//! Summarizes many records as a few centers, each with the weight of its records.
//!
//! A record joins the nearest center if that is within `reach`; otherwise it becomes a center itself. When
//! there are twice as many centers as wanted, the pair whose merge loses least is merged, again and again
//! (Ward's criterion, "Hierarchical Grouping to Optimize an Objective Function", 1963). Then `reach` is the
//! distance of the last pair. So a record that is unlike all others keeps its own center, and heavy centers
//! are never merged while there are light ones between them. The summaries of several tasks are merged in the
//! same way: a center is added like a record, with its weight.
//!
//! Distances are measured in spreads: each feature is divided by its standard deviation, or the one with the
//! largest numbers would dominate.

/// A center with less than this share of the average weight represents outliers.
const LIGHT: f64 = 0.1;

/// A group of records that are close to each other.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Centre<const N: usize> {
    pub(crate) weight: f64,
    /// The mean of each feature.
    pub(crate) mean: [f64; N],
}

impl<const N: usize> Centre<N> {
    pub(crate) fn absorb(&mut self, other: &Self) {
        self.weight += other.weight;
        let share = other.weight / self.weight;
        if share.is_finite() {
            let features = self.mean.iter_mut().zip(other.mean);
            features.for_each(|(mean, other)| *mean += (other - *mean) * share);
        }
    }
}

/// The centers without those of very few records.
pub(crate) fn heavy<const N: usize>(centres: &[Centre<N>]) -> Vec<Centre<N>> {
    let all: f64 = centres.iter().map(|centre| centre.weight).sum();
    let least = all / centres.len() as f64 * LIGHT;
    centres.iter().filter(|centre| centre.weight >= least).copied().collect()
}

/// The factor for each feature when distances are measured; 0 if all its values are equal.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Scale<const N: usize>(pub(crate) [f64; N]);

impl<const N: usize> Scale<N> {
    /// The scale that gives all features the same spread.
    pub(crate) fn of(centres: &[Centre<N>]) -> Self {
        let mut all = Centre { weight: 0.0, mean: [0.0; N] };
        for centre in centres {
            all.absorb(centre);
        }
        let mut scale = [0.0; N];
        for (feature, scale) in scale.iter_mut().enumerate() {
            let squares = centres
                .iter()
                .map(|centre| centre.weight * (centre.mean[feature] - all.mean[feature]).powi(2));
            let spread = (squares.sum::<f64>() / all.weight).sqrt();
            *scale = Some(1.0 / spread).filter(|scale| scale.is_finite()).unwrap_or(0.0);
        }
        Self(scale)
    }

    /// The squared distance between two points.
    pub(crate) fn distance(&self, one: &[f64; N], other: &[f64; N]) -> f64 {
        let mut sum = 0.0;
        for feature in 0..N {
            sum += ((one[feature] - other[feature]) * self.0[feature]).powi(2);
        }
        sum
    }
}

/// Weighted centers that summarize points with `N` features.
#[derive(Clone, Debug)]
pub(crate) struct Summary<const N: usize> {
    pub(crate) centres: Vec<Centre<N>>,
    pub(crate) scale: Scale<N>,
    /// The squared distance within which a record joins a center.
    pub(crate) reach: f64,
    /// The wanted number of centers. There are at most twice as many.
    pub(crate) size: usize,
}

/// Which centers have changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Learned {
    /// This center has changed, or was added.
    One(usize),
    /// All of them have changed, and their order.
    All,
}

impl<const N: usize> Summary<N> {
    pub(crate) fn new(size: usize) -> Self {
        Self { centres: Vec::new(), scale: Scale([0.0; N]), reach: 0.0, size }
    }

    /// The nearest center, and its squared distance.
    pub(crate) fn nearest(&self, point: &[f64; N]) -> Option<(usize, f64)> {
        let distances = self.centres.iter().map(|centre| self.scale.distance(&centre.mean, point));
        distances.enumerate().min_by(|(_, one), (_, other)| one.total_cmp(other))
    }

    /// Adds a record, or a center of another summary.
    pub(crate) fn learn(&mut self, new: Centre<N>) -> Learned {
        let nearest = self.nearest(&new.mean);
        let near = nearest.filter(|(_, distance)| *distance < self.reach).map(|(at, _)| at);
        let is_same =
            |centre: &Centre<N>| centre.mean.map(f64::to_bits) == new.mean.map(f64::to_bits);
        if let Some(at) = near.or_else(|| self.centres.iter().position(is_same)) {
            self.centres[at].absorb(&new);
            return Learned::One(at);
        }
        self.centres.push(new);
        if self.centres.len() <= 2 * self.size {
            return Learned::One(self.centres.len() - 1);
        }
        self.scale = Scale::of(&heavy(&self.centres));
        self.reach = shrink(&mut self.centres, self.scale, self.size);
        Learned::All
    }
}

/// Merges centers until `size` are left. Returns the squared distance of the last pair.
fn shrink<const N: usize>(centres: &mut Vec<Centre<N>>, scale: Scale<N>, size: usize) -> f64 {
    let loss = |one: &Centre<N>, other: &Centre<N>| {
        let weight = one.weight * other.weight / (one.weight + other.weight);
        let distance = scale.distance(&one.mean, &other.mean);
        if weight.is_finite() { weight * distance } else { 0.0 }
    };
    // For each center, the later one with which a merge would lose least.
    let best = |centres: &[Centre<N>], at: usize| {
        let others = centres.iter().enumerate().skip(at + 1);
        let losses = others.map(|(other, centre)| (loss(&centres[at], centre), other));
        losses.min_by(|one, other| one.0.total_cmp(&other.0)).unwrap_or((f64::INFINITY, at))
    };
    let mut pairs: Vec<_> = (0..centres.len()).map(|at| best(centres, at)).collect();
    let mut reach = 0.0;
    while centres.len() > size.max(1) {
        let least = pairs.iter().enumerate().min_by(|(_, one), (_, two)| one.0.total_cmp(&two.0));
        let Some((one, &(_, other))) = least else { break };
        reach = scale.distance(&centres[one].mean, &centres[other].mean);
        let gone = centres[other];
        centres[one].absorb(&gone);
        centres.swap_remove(other);
        pairs.swap_remove(other);
        // The last center has moved into the free place. Pairs with the merged or the moved center must be
        // computed again.
        let moved = centres.len();
        for at in 0..centres.len() {
            let (known, with) = pairs[at];
            if at == one || at == other || [one, other, moved].contains(&with) {
                pairs[at] = best(centres, at);
                continue;
            }
            for changed in [one, other] {
                if changed > at && changed < centres.len() {
                    let now = loss(&centres[at], &centres[changed]);
                    if now < known.min(pairs[at].0) {
                        pairs[at] = (now, changed);
                    }
                }
            }
        }
    }
    reach
}
