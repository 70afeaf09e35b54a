//! The functions in `FROM` that standard SQL does not have: silence, rate limits, clusters and association
//! rules.

use vltava_streams::{Clusters, Rules, k_means, linked, per_second, rules, tumbling};

use super::from::{Arguments, Joined};
use super::options::{count, length, show, text, topic};
use super::scope::Names;
use super::tree::special::{Baskets, Excess, ResultPart, Results, Special};
use super::tree::{Node, Source, Store};
use super::{Binder, Relation, Rows};
use crate::ast::Expr;
use crate::error::{Span, SqlError};
use crate::expr::{column_name, constant};
use crate::pg_catalog::names::topic_without_schema;
use crate::value::Value;

/// The most features of `CLUSTERS`.
pub(crate) const FEATURES_MAX: usize = 8;
const CLUSTERS_MAX: usize = 25;
/// The most rows per second, at once, or waiting.
const RATE_MAX: usize = 1_000_000;

/// The columns of the results, each with its field in the operator's JSON.
const CLUSTER_COLUMNS: [(&str, &str); 4] =
    [("cluster", "cluster"), ("clusters", "of"), ("records", "records"), ("share", "share")];
const RULE_COLUMNS: [(&str, &str); 12] = [
    ("antecedent", "if"),
    ("consequent", "then"),
    ("baskets", "baskets"),
    ("antecedent_baskets", "of"),
    ("all_baskets", "all"),
    ("support", "support"),
    ("confidence", "confidence"),
    ("lift", "lift"),
    ("conviction", "conviction"),
    ("exact", "exact"),
    ("error_points", "error_points"),
    ("complete", "complete"),
];

impl<'a> Binder<'a> {
    pub(super) fn silence(&mut self, args: &Arguments<'a>) -> Result<Joined, SqlError> {
        let [input, key, time] = args.positional(&[])?;
        let mut joined = self.stream_argument(input)?;
        let time = length(time)?;
        let rows = &mut joined.rows;
        let key = Names::new(self, &joined.relations, rows.time).slot(key, &mut rows.node.ops)?;
        self.wait_for_order();
        let by = self.texts(&[key]);
        let origin = format!("({} silent by {by})", rows.origin);
        let store = self.store(&format!("silence {by}"), origin.clone(), rows);
        let filters = rows.filters.clone();
        let (input, placed) = self.grouped(joined.rows, vec![key]);
        let rows = self.special(Special::Silence { input, time }, store, args.span(), &origin);
        Ok(retimed(Rows { placed: Some(placed), filters, ..rows }, joined.relations))
    }

    pub(super) fn rate_limit(&mut self, args: &Arguments<'a>) -> Result<Joined, SqlError> {
        let [input, rate] = args.positional(&["burst", "excess", "wait"])?;
        let Joined { rows, relations, .. } = self.stream_argument(input)?;
        let number = |expr: &Expr| at_most(expr, RATE_MAX).map(|number| number as u32);
        let mut rate = per_second(number(rate)?);
        if let Some(burst) = args.named("burst") {
            rate = rate.burst(number(burst)?);
        }
        let excess = match (args.named("excess"), args.named("wait")) {
            (None, None) => Excess::To(self.options.errors.clone()),
            (Some(excess), None) => Excess::To(self.side_topic(excess)?),
            (None, Some(wait)) => Excess::Wait(number(wait)?),
            (Some(_), Some(wait)) => {
                let message = "the rows above the rate either wait or go to a topic";
                return Err(SqlError::new(wait.span, message, "remove wait or excess"));
            }
        };
        let kind = if matches!(excess, Excess::Wait(_)) { "delayed" } else { "limited" };
        let origin = format!("({} {kind})", rows.origin);
        let store = self.store(&format!("rate of {}", rows.origin), origin.clone(), &rows);
        let Rows { node: input, placed, filters, .. } = rows;
        let rows =
            self.special(Special::RateLimit { input, rate, excess }, store, args.span(), &origin);
        Ok(retimed(Rows { placed, filters, ..rows }, relations))
    }

    pub(super) fn clusters(&mut self, args: &Arguments<'a>) -> Result<Joined, SqlError> {
        let all = args.unnamed(&["k", "distance", "every", "half_life", "unusual"])?;
        let Some((input, features @ [_, ..])) = all.split_first() else {
            return Err(args.miscounted());
        };
        if let Some(extra) = features.get(FEATURES_MAX) {
            let message = format!("clusters have at most {FEATURES_MAX} features");
            return Err(SqlError::new(extra.span, message, "leave some out, or combine them"));
        }
        let Joined { mut rows, relations, .. } = self.argument(input)?;
        let mut parts: Vec<_> = CLUSTER_COLUMNS.map(field).into();
        let mut named = Vec::new();
        for (at, feature) in features.iter().enumerate() {
            let is_free = |name: &&str| parts.iter().all(|(other, _)| other != name);
            let Some(name) = column_name(feature).filter(is_free) else {
                let help = "compute it in a subquery, with AS and a name that no other column has";
                return Err(SqlError::new(
                    feature.span,
                    "this feature needs a name of its own",
                    help,
                ));
            };
            let slot = Names::new(self, &relations, rows.time).slot(feature, &mut rows.node.ops)?;
            named.push((name.to_owned(), slot));
            parts.push((name.to_owned(), ResultPart::Mean(at)));
        }
        let clusters = self.cluster_options(args)?;
        let by = self.texts(&named.iter().map(|(_, slot)| *slot).collect::<Vec<_>>());
        let origin = format!("({} clustered by {by})", rows.origin);
        let store = self.store(&format!("clusters {by}"), origin.clone(), &rows);
        let (results, relation) = self.results(&origin, parts);
        let special = Special::Clusters { input: rows.node, clusters, features: named, results };
        let after = self.special(special, store, args.span(), &origin);
        Ok(retimed(Rows { filters: rows.filters, ..after }, vec![relation]))
    }

    fn cluster_options(&mut self, args: &Arguments<'a>) -> Result<Clusters, SqlError> {
        let mut clusters = match (args.named("k"), args.named("distance")) {
            (Some(k), None) => k_means(at_most(k, CLUSTERS_MAX)?),
            (None, Some(distance)) => linked(number_up_to(distance, 100.0)?),
            _ => {
                let help =
                    "write k => 5 for five clusters, or distance => 0.3 for clusters of any shape";
                return Err(SqlError::new(
                    args.span(),
                    "CLUSTERS needs either k or distance",
                    help,
                ));
            }
        };
        if let Some(every) = args.named("every") {
            clusters = clusters.every(length(every)?);
        }
        if let Some(half_life) = args.named("half_life") {
            clusters = clusters.half_life(length(half_life)?);
        }
        if let Some(unusual) = args.named("unusual") {
            clusters = clusters.unusual_to(&self.side_topic(unusual)?);
        }
        Ok(clusters)
    }

    pub(super) fn association_rules(&mut self, args: &Arguments<'a>) -> Result<Joined, SqlError> {
        let names = ["item", "support", "confidence", "max_len", "sample", "zone"];
        let [input, time, size, items] = args.positional(&names)?;
        let size = length(size)?;
        let mut zone = "UTC".to_owned();
        let mut windows = tumbling(size);
        if let Some(written) = args.named("zone") {
            zone = text(written)?;
            windows = windows.in_zone(&zone);
            if let Some(error) = windows.zone_error() {
                return Err(SqlError::new(
                    written.span,
                    error,
                    "without a zone, windows follow UTC",
                ));
            }
        }
        let Joined { mut rows, relations, .. } = self.timed_argument(input, time)?;
        let items = Names::new(self, &relations, rows.time).slot(items, &mut rows.node.ops)?;
        let baskets = Baskets { windows, items, field: args.named("item").map(text).transpose()? };
        let mut of = self.texts(&[items]);
        of.extend(baskets.field.iter().flat_map(|field| [".", field.as_str()]));
        let origin = format!("({} rules of {of}, tumble {} in {zone})", rows.origin, show(size));
        let store = self.store(&format!("rules {of}"), origin.clone(), &rows);
        let bounds =
            [("window_start", ResultPart::WindowStart), ("window_end", ResultPart::WindowEnd)];
        let bounds = bounds.map(|(name, part)| (name.to_owned(), part));
        let parts = bounds.into_iter().chain(RULE_COLUMNS.map(field)).collect();
        let (results, relation) = self.results(&origin, parts);
        let special =
            Special::Rules { input: rows.node, baskets, rules: rule_options(args)?, results };
        let after = self.special(special, store, args.span(), &origin);
        Ok(retimed(Rows { filters: rows.filters, ..after }, vec![relation]))
    }

    /// The rows after an operator.
    pub(super) fn special(
        &mut self,
        special: Special,
        store: Store,
        span: Span,
        origin: &str,
    ) -> Rows {
        self.after(Node::new(Source::Special { special, store }, span), origin, Vec::new())
    }

    /// An operator that depends on the order of its rows can wait for them only in event time. So with a
    /// grace period, the timestamps of the records become that.
    pub(super) fn wait_for_order(&mut self) {
        self.is_timed |= !self.options.grace.is_zero();
    }

    pub(super) fn stream_argument(&mut self, input: &'a Expr) -> Result<Joined, SqlError> {
        let joined = self.argument(input)?;
        joined.check_stream(input.span)?;
        Ok(joined)
    }

    /// A further topic that the statement writes. A query reports those records as rejected.
    fn side_topic(&mut self, expr: &Expr) -> Result<String, SqlError> {
        self.check_written_name(expr)?;
        let topic = topic(&topic_without_schema(expr, self.catalog))?;
        if self.now.is_some() {
            return Ok(self.options.errors.clone());
        }
        if !self.uses.topics.contains(&topic) {
            self.uses.topics.push(topic.clone());
        }
        Ok(topic)
    }

    fn results(&mut self, origin: &str, parts: Vec<(String, ResultPart)>) -> (Results, Relation) {
        let key = self.column(&format!("{origin}._key"));
        let mut columns = Vec::new();
        let mut items = Vec::new();
        for (name, part) in parts {
            let slot = self.column(&format!("{origin}.{name}"));
            columns.push((part, slot));
            items.push((Some(name), slot));
        }
        let relation =
            Relation { alias: None, items, record: None, key, time: key, is_element: false };
        (Results { key, columns }, relation)
    }
}

/// Rows whose `_time` is the timestamp that they have after an operator.
pub(super) fn retimed(rows: Rows, mut relations: Vec<Relation>) -> Joined {
    for relation in &mut relations {
        relation.time = rows.time;
        relation.items.retain(|(name, _)| name.as_deref() != Some("_time"));
    }
    Joined { rows, relations, window: None }
}

fn field((name, field): (&str, &'static str)) -> (String, ResultPart) {
    (name.to_owned(), ResultPart::Field(field))
}

fn rule_options(args: &Arguments<'_>) -> Result<Rules, SqlError> {
    let mut rules = rules();
    if let Some(support) = args.named("support") {
        rules = rules.support(number_up_to(support, 1.0)?);
    }
    if let Some(confidence) = args.named("confidence") {
        rules = rules.confidence(number_up_to(confidence, 1.0)?);
    }
    if let Some(max_len) = args.named("max_len") {
        rules = rules.max_len(at_most(max_len, 5)?);
    }
    if let Some(sample) = args.named("sample") {
        rules = rules.sample(at_most(sample, 100_000)?);
    }
    Ok(rules)
}

/// A whole number from 1 to `most`.
pub(super) fn at_most(expr: &Expr, most: usize) -> Result<usize, SqlError> {
    Some(count(expr)?).filter(|count| *count <= most).ok_or_else(|| {
        SqlError::new(expr.span, "this number is too large", format!("write {most} or less"))
    })
}

fn number_up_to(expr: &Expr, most: f64) -> Result<f64, SqlError> {
    match constant(expr)?.get() {
        Value::Number(number) if (0.0..=most).contains(&number.to_f64()) => Ok(number.to_f64()),
        _ => {
            Err(SqlError::new(expr.span, "a number is expected here", format!("write 0 to {most}")))
        }
    }
}
