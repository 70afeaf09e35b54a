//! The graph in `benches/RESULTS.md`: a few figures from `results/compare.json`, as bars.
//!
//! Each figure has its own scale, from zero to its longest bar.

use std::path::Path;

use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};
use serde_json::Value;

use super::report::{number, put};
use super::results::Spread;
use crate::error::{BenchError, foreign, io_error};

const WIDTH: i32 = 760;
const BARS_LEFT: i32 = 300;
const BARS_WIDTH: i32 = 380;
const BAR_PX: i32 = 13;
const GAP_PX: i32 = 12;
const HEAD_PX: i32 = 64;
const HEADING_PX: i32 = 24;

/// A broker: its name in the results, its name in the graph, its color.
const BROKERS: [(&str, &str, RGBColor); 3] = [
    ("Kafka", "Apache Kafka", RGBColor(0xa0, 0xa0, 0xa0)),
    ("PageCache", "Vltava, page-cache", RGBColor(0x7f, 0xb2, 0xdd)),
    ("Fsync", "Vltava, fsync (default)", RGBColor(0x1f, 0x5f, 0x99)),
];

const JAVA: &str = "java 1 KiB, defaults";
const LATENCY: &str = "latency, 1,000 records/s of 1 KiB, acks=all";

/// A figure: its row and its metric in the results, and its name in the graph.
type Figure = (&'static str, &'static str, &'static str);

const MORE_IS_BETTER: &[Figure] = &[
    (JAVA, "Produced", "one Java producer"),
    (JAVA, "Consumed", "one Java consumer"),
    ("100 producers of small batches with keys", "Produced", "100 producers, small batches"),
];
const LESS_IS_BETTER: &[Figure] = &[
    (JAVA, "ProducedCost", "broker's CPU, one Java producer"),
    (LATENCY, "AckP50", "acks=all, 1,000 records/s, p50"),
    (LATENCY, "AckP99", "acks=all, 1,000 records/s, p99"),
    ("a broker of 1 partition", "ColdStart", "start to first ack"),
    ("after all loads", "OwnMemory", "own memory after all loads"),
];

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;
type Drawn<'a> = Result<(), DrawingAreaErrorKind<<SVGBackend<'a> as DrawingBackend>::ErrorType>>;

/// Reads `results/compare.json` and writes `results.svg`, both in the source directory of this crate.
pub(crate) fn draw() -> Result<(), BenchError> {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR"));
    let from = sources.join("results/compare.json");
    let text = std::fs::read_to_string(&from).map_err(io_error(from.display().to_string()))?;
    let results = serde_json::from_str(&text).map_err(foreign("reading the results"))?;
    put(&sources.join("results.svg"), &svg(&results)?)
}

fn svg(results: &Value) -> Result<String, BenchError> {
    let sections = [("More is better", MORE_IS_BETTER), ("Less is better", LESS_IS_BETTER)];
    let figures: i32 = sections.iter().map(|(_, figures)| figures.len() as i32).sum();
    let height = HEAD_PX + 2 * HEADING_PX + figures * figure_px();
    let mut text = String::new();
    {
        let size = (WIDTH.unsigned_abs(), height.unsigned_abs());
        let area = SVGBackend::with_string(&mut text, size).into_drawing_area();
        head(&area, results).map_err(foreign("drawing"))?;
        let mut y = HEAD_PX;
        for (heading, figures) in sections {
            area.draw(&Text::new(heading, (12, y), font(14, HPos::Left)))
                .map_err(foreign("drawing"))?;
            y += HEADING_PX;
            for (row, metric, name) in figures {
                let (unit, medians) = medians(results, row, metric)?;
                bars(&area, y, &format!("{name}, {unit}"), medians).map_err(foreign("drawing"))?;
                y += figure_px();
            }
        }
        area.present().map_err(foreign("drawing"))?;
    }
    Ok(text)
}

fn figure_px() -> i32 {
    BROKERS.len() as i32 * BAR_PX + GAP_PX
}

/// What was measured, when and on which machine, and the legend.
fn head<'a>(area: &Area<'a>, results: &Value) -> Drawn<'a> {
    area.fill(&WHITE)?;
    let machine = &results["machine"];
    let said = |key: &str| machine[key].as_str().unwrap_or_default().to_owned();
    let title = format!(
        "Vltava beside Apache Kafka {}: {} cores of {}, {}",
        said("kafka"),
        machine["cores"],
        said("processor"),
        said("date").split(' ').next().unwrap_or_default(),
    );
    area.draw(&Text::new(title, (12, 16), font(14, HPos::Left)))?;
    for (number, (_, name, color)) in BROKERS.iter().enumerate() {
        let x = 12 + 190 * number as i32;
        area.draw(&Rectangle::new([(x, 34), (x + 12, 46)], color.filled()))?;
        area.draw(&Text::new(*name, (x + 18, 40), font(12, HPos::Left)))?;
    }
    Ok(())
}

/// The bars of one figure, one broker below the other.
fn bars<'a>(area: &Area<'a>, y: i32, label: &str, medians: [f64; BROKERS.len()]) -> Drawn<'a> {
    let middle = y + BROKERS.len() as i32 * BAR_PX / 2;
    area.draw(&Text::new(label, (BARS_LEFT - 12, middle), font(12, HPos::Right)))?;
    let longest = medians.iter().copied().fold(f64::MIN_POSITIVE, f64::max);
    for (place, (median, (_, _, color))) in medians.iter().zip(BROKERS).enumerate() {
        let top = y + BAR_PX * place as i32;
        // Even the smallest value is visible.
        let length = (median / longest * f64::from(BARS_WIDTH)).round().max(1.0) as i32;
        let corners = [(BARS_LEFT, top), (BARS_LEFT + length, top + BAR_PX - 2)];
        area.draw(&Rectangle::new(corners, color.filled()))?;
        let at = (BARS_LEFT + length + 6, top + BAR_PX / 2);
        area.draw(&Text::new(number(*median), at, font(11, HPos::Left)))?;
    }
    Ok(())
}

/// Returns the unit of a figure, and the median of each broker's samples.
fn medians(
    results: &Value,
    row: &str,
    metric: &str,
) -> Result<(String, [f64; BROKERS.len()]), BenchError> {
    let missing = || BenchError::Foreign {
        what: "reading the results".to_owned(),
        said: format!("no {metric} of {row:?}"),
    };
    let lines = results["lines"].as_array().ok_or_else(missing)?;
    let line = lines.iter().find(|line| line["row"] == row && line["metric"] == metric);
    let line = line.ok_or_else(missing)?;
    let mut medians = [0.0; BROKERS.len()];
    for (median, (broker, ..)) in medians.iter_mut().zip(BROKERS) {
        let samples = line["samples"][broker].as_array().ok_or_else(missing)?;
        let figures = samples.iter().filter_map(Value::as_f64).collect();
        *median = Spread::of(figures).ok_or_else(missing)?.median;
    }
    Ok((line["unit"].as_str().unwrap_or_default().to_owned(), medians))
}

fn font(size: i32, side: HPos) -> TextStyle<'static> {
    let font = ("sans-serif", size).into_font().color(&BLACK);
    font.pos(Pos::new(side, VPos::Center))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_match_the_results() {
        let text = include_str!("../../results/compare.json");
        let results: Value = serde_json::from_str(text).unwrap();
        let (unit, medians) = medians(&results, JAVA, "Produced").unwrap();
        assert_eq!(
            (unit.as_str(), medians.map(number).join(" ")),
            ("MB/s", "67.8 107 62.3".into())
        );
        assert_eq!(svg(&results).unwrap(), include_str!("../../results.svg"));
    }
}
