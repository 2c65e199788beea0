//! `chart.svg`: one chart, drawn by plotters from the figures in the request.
//!
//! The page sends the figures, because only it has the history of nodes that are down. It also gives the labels their units and
//! the shapes their colours (`page/plot.js`, `page/console.css`).

use std::error::Error;
use std::ops::RangeInclusive;

use plotters::coord::types::RangedCoordi64;
use plotters::prelude::*;

use crate::server::console::history::{INTERVAL, MAX_POINTS};

/// SVG units in a pixel of the page: plotters rounds to whole units.
const SCALE: u32 = 4;
/// In pixels, like the room around the lines below. `console.css` has the same figures.
const HEIGHT: u32 = 104;
const LEFT: u32 = 54;
const BOTTOM: u32 = 20;
const MARGIN: u32 = 8;
/// Pixels between two labels of the time axis, at least.
const LABEL_SPACING: i64 = 70;
/// Seconds between two of them.
const LABEL_INTERVALS: [i64; 9] = [5, 10, 15, 30, 60, 120, 300, 600, 900];
const LONGEST_LABEL_INTERVAL: i64 = 1800;
/// Labels of the other axis.
const MAX_LEVELS: usize = 5;
/// Seconds between two points.
const STEP: i64 = INTERVAL as i64 / 1000;
const DAY: i64 = 86_400;
/// A point at the top of the axis.
const FULL: i64 = 1000;
const WIDTHS: RangeInclusive<i64> = 100..=4000;
const TOPS: RangeInclusive<i64> = 1..=1 << 50;
/// One for each line that a chart may have. The style sheet finds the lines by them.
const COLOURS: [RGBColor; 2] = [BLUE, GREEN];

struct Chart {
    /// Pixels.
    width: i64,
    /// The first point's time, in seconds since the viewer's midnight.
    start: i64,
    /// The value at the top of the axis.
    top: i64,
    /// Points from 0 to [`FULL`], which keeps an hour's query within the 8 KB that proxies take. `None` is a gap.
    lines: Vec<Vec<Option<i64>>>,
}

/// The SVG for a query such as `width=300&start=0&top=50&line=0,500,,1000`; `None`: the query is invalid.
pub fn svg(query: &str) -> Option<String> {
    let mut svg = String::new();
    Chart::parse(query)?.draw(&mut svg).ok()?;
    Some(svg)
}

fn number(text: &str, range: RangeInclusive<i64>) -> Option<i64> {
    text.parse().ok().filter(|number| range.contains(number))
}

fn parse_line(text: &str) -> Option<Vec<Option<i64>>> {
    let point = |text: &str| if text.is_empty() { Some(None) } else { number(text, 0..=FULL).map(Some) };
    // An hour has a point at both ends.
    (1..=MAX_POINTS).contains(&text.matches(',').count()).then(|| text.split(',').map(point).collect())?
}

impl Chart {
    fn parse(query: &str) -> Option<Chart> {
        let values = |name: &'static str| query.split('&').filter_map(move |pair| pair.strip_prefix(name));
        if !(1..=COLOURS.len()).contains(&values("line=").count()) {
            return None;
        }
        Some(Chart {
            width: number(values("width=").next()?, WIDTHS)?,
            start: number(values("start=").next()?, 0..=DAY)?,
            top: number(values("top=").next()?, TOPS)?,
            lines: values("line=").map(parse_line).collect::<Option<_>>()?,
        })
    }

    fn draw(&self, svg: &mut String) -> Result<(), Box<dyn Error>> {
        let seconds = STEP * (self.lines.iter().map(Vec::len).max().unwrap_or(0) as i64 - 1);
        let fits =
            |interval: &i64| interval * (self.width - i64::from(LEFT + MARGIN)) >= LABEL_SPACING * seconds;
        let interval = LABEL_INTERVALS.into_iter().find(fits).unwrap_or(LONGEST_LABEL_INTERVAL);
        // A label near the end would be cut off.
        let last = self.start + seconds - 1 - seconds * LABEL_SPACING / 3 / self.width;
        let labelled = (self.start..=last).filter(|time| time % interval == 0).collect();

        // Chosen here, because plotters overflows when it is to choose a mesh without minor lines.
        let levels = RangedCoordi64::from(0..self.top).key_points(MAX_LEVELS);
        let area =
            SVGBackend::with_string(svg, (self.width as u32 * SCALE, HEIGHT * SCALE)).into_drawing_area();
        let mut chart = ChartBuilder::on(&area)
            .margin_top(MARGIN * SCALE)
            .margin_right(MARGIN * SCALE)
            .x_label_area_size(BOTTOM * SCALE)
            .y_label_area_size(LEFT * SCALE)
            .build_cartesian_2d(
                (self.start..self.start + seconds).with_key_points(labelled),
                (0..self.top).with_key_points(levels),
            )?;
        chart
            .configure_mesh()
            .disable_x_mesh()
            .bold_line_style(BLACK.stroke_width(SCALE))
            .axis_style(TRANSPARENT)
            .set_all_tick_mark_size(3 * SCALE)
            .x_label_formatter(&|time| clock(*time, interval))
            .draw()?;
        for (line, colour) in self.lines.iter().zip(COLOURS) {
            let place = |(at, point): (i64, &Option<i64>)| {
                Some((self.start + at * STEP, (*point)? * self.top / FULL))
            };
            let points: Vec<_> = (0..).zip(line).map(place).collect();
            for run in points.split(Option::is_none).filter(|run| !run.is_empty()) {
                let points = run.iter().flatten().copied();
                if run.len() == 1 {
                    chart.draw_series(points.map(|point| Circle::new(point, 2 * SCALE, colour.filled())))?;
                } else {
                    let border = colour.stroke_width(3 * SCALE / 2);
                    chart.draw_series(AreaSeries::new(points, 0, colour.mix(0.12)).border_style(border))?;
                }
            }
        }
        Ok(area.present()?)
    }
}

fn clock(time: i64, interval: i64) -> String {
    let minute = format!("{:02}:{:02}", time % DAY / 3600, time / 60 % 60);
    if interval < 60 { format!("{minute}:{:02}", time % 60) } else { minute }
}
