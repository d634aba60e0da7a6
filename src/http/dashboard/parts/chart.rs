//! Column charts as SVG.

use durahub_api::model::{Percentiles, Time};
use maud::{Markup, html};

use super::text::{duration, minute, minute_with_zone};
use crate::dashboard::links::Link;

/// Width of a column with its gap, and height of the chart, in the units of the SVG.
const COLUMN: usize = 4;
const HEIGHT: u64 = 64;

/// A chart with one column for each period.
pub(crate) struct Chart<'a, Point> {
    pub(crate) title: &'a str,
    /// The main fact, shown above the columns.
    pub(crate) summary: Markup,
    /// Name, class of the style, and value of each layer, from the bottom to the top.
    pub(crate) layers: &'a [(&'a str, &'a str, fn(&Point) -> u64)],
    /// Whether a layer begins at the top of the previous layer. Otherwise all values count from zero.
    pub(crate) is_stacked: bool,
    pub(crate) format: fn(u64) -> String,
    /// Returns the page that a click on a column opens.
    pub(crate) link: Option<&'a dyn Fn(&Point) -> Link>,
}

impl<Point> Chart<'_, Point> {
    /// `start` returns the beginning of a period.
    pub(crate) fn render(&self, points: &[Point], start: fn(&Point) -> Time) -> Markup {
        let highest = self.highest(points);
        let areas =
            html! { @for (index, point) in self.columns(points) { (self.column(index, point)) } };
        html! {
            figure.chart {
                figcaption { h3 { (self.title) } p { (self.summary) } }
                p.scale { @if highest > 0 { ((self.format)(highest)) } @else { "nothing yet" } }
                (self.picture(points, &areas))
                p.legend {
                    @if let Some(first) = points.first() { (minute_with_zone(start(first))) }
                    @if let Some(middle) = points.get(points.len() / 2) { (minute(start(middle))) }
                    "now"
                }
                p.legend { span { @for (name, class, _) in self.layers { i class=(class) {} (name) } } }
            }
        }
    }

    /// Only the columns, for the cell of a table.
    pub(crate) fn render_small(&self, points: &[Point]) -> Markup {
        html! { div.chart.small { (self.picture(points, &html! {})) } }
    }

    fn picture(&self, points: &[Point], areas: &Markup) -> Markup {
        let highest = self.highest(points);
        let outline = |layers: usize| -> String {
            let height =
                |point| (self.top(point, layers) as f64 / highest as f64 * HEIGHT as f64).ceil();
            self.columns(points)
                .map(|(index, point)| {
                    format!("M{} {HEIGHT}v-{}h3V{HEIGHT}", index * COLUMN, height(point))
                })
                .collect()
        };
        html! {
            // Screen readers and keyboards use the table with the same data.
            svg viewBox={ "0 0 " (points.len() * COLUMN) " " (HEIGHT) } preserveAspectRatio="none" aria-hidden="true" {
                // Each layer covers the lower part of the layer above it.
                @for (index, (_, class, _)) in self.layers.iter().enumerate().rev() {
                    path class=(class) d=(outline(index + 1)) {}
                }
                (areas)
            }
        }
    }

    /// The value at the top of the lowest `layers`.
    fn top(&self, point: &Point, layers: usize) -> u64 {
        let values = self.layers[..layers].iter().map(|(_, _, value)| value(point));
        if self.is_stacked { values.sum() } else { values.max().unwrap_or(0) }
    }

    fn highest(&self, points: &[Point]) -> u64 {
        points.iter().map(|point| self.top(point, self.layers.len())).max().unwrap_or(0)
    }

    fn columns<'p>(&self, points: &'p [Point]) -> impl Iterator<Item = (usize, &'p Point)> {
        points.iter().enumerate().filter(|(_, point)| self.top(point, self.layers.len()) > 0)
    }

    /// The invisible area of a column that shows its values and takes clicks.
    fn column(&self, index: usize, point: &Point) -> Markup {
        let values: Vec<_> = self
            .layers
            .iter()
            .map(|(name, _, value)| format!("{name} {}", (self.format)(value(point))))
            .collect();
        let area = html! { rect x=(index * COLUMN) width=(COLUMN) height=(HEIGHT) { title { (values.join(", ")) } } };
        html! { @if let Some(link) = self.link { a href=(link(point)) tabindex="-1" { (area) } } @else { (area) } }
    }
}

pub(crate) fn percentiles(values: Option<Percentiles>) -> Markup {
    html! {
        @if let Some(it) = values {
            "p50 " b { (duration(it.p50_nanos)) } " · p95 " b { (duration(it.p95_nanos)) }
        } @else { "–" }
    }
}
