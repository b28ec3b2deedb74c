//! Plots a replica exchange simulation, in which copies (replicas) of a system run at different
//! temperatures and may swap them after each round. A replica's rank is the position of its
//! temperature, from coldest to hottest.

use super::axes::Axes;
use super::figure::{Canvas, Drawing, Figure};
use super::scale::Scale;
use super::style::{self, LegendEntry, SeriesStyle};
use crate::markup::{Markup, all, px, tag};
use crate::table::Table;

/// One line per replica. In every round, each rank is held by exactly one replica.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RankPlot {
    pub title: String,
    /// A description of the chart in a sentence or two.
    pub description: String,
    /// The names of the ranks, lowest first.
    pub rank_names: Vec<String>,
    /// Each replica's path: its rank at the start and after each round. All paths are equally long.
    /// The first replica starts coldest, and the last starts hottest.
    pub paths: Vec<Vec<usize>>,
}

impl RankPlot {
    /// Draws the chart, and highlights the replicas that started coldest and hottest.
    pub fn draw(&self, id: &'static str) -> Figure {
        Figure::new(id, &self.title, &self.description, self.values(), |canvas| {
            self.draw_on(canvas)
        })
    }

    fn draw_on(&self, canvas: &Canvas) -> Drawing {
        let rounds = self.paths.iter().map(|path| path.len().saturating_sub(1)).max().unwrap_or(0);
        let (legend, legend_height) = style::legend(canvas, &self.legend_entries(), LEFT_PX);
        let steps = self.rank_names.len().max(2).saturating_sub(1) as f64;
        let axes = Axes {
            left: LEFT_PX,
            top: legend_height + 20.0,
            width: canvas.width - LEFT_PX - RIGHT_PX,
            height: (HEIGHT_PX / steps).clamp(ROW_MIN_PX, ROW_MAX_PX) * steps,
            x: Scale::new(0.0, rounds as f64),
            y: Scale::new(0.0, steps),
        };
        // The x axis is drawn a little below the lowest rank.
        let base = Axes { height: axes.height + 14.0, ..axes };
        Drawing {
            height: axes.bottom() + 68.0,
            elements: vec![
                legend,
                self.draw_grid(&axes),
                base.bottom_axis(&axes.x.ticks_whole(axes.x_tick_count()), "rounds"),
                all(self.drawing_order().map(|replica| self.draw_replica(&axes, replica))),
            ],
        }
    }

    fn values(&self) -> Table {
        let mut table = Table::new(&self.title, ["first", "lowest", "highest", "last"]);
        for path in &self.paths {
            let ranks = [path.first(), path.iter().min(), path.iter().max(), path.last()];
            table.push(ranks.map(|rank| {
                rank.and_then(|rank| self.rank_names.get(*rank)).cloned().unwrap_or_default()
            }));
        }
        table
    }

    /// Returns the indices of the first and last replica, which are drawn in bold.
    fn highlighted_replicas(&self) -> Vec<usize> {
        let last = self.paths.len().saturating_sub(1);
        if last == 0 { vec![0] } else { vec![0, last] }
    }

    fn legend_entries(&self) -> Vec<LegendEntry> {
        let names = ["started coldest", "started hottest"];
        let highlighted = self.highlighted_replicas().into_iter().zip(names).enumerate().map(
            |(n, (replica, name))| LegendEntry {
                label: format!("replica {replica}, {name}"),
                style: SeriesStyle::StrongLine(n),
            },
        );
        let others = LegendEntry {
            label: "the others, numbered at both ends".to_owned(),
            style: SeriesStyle::FaintLine,
        };
        highlighted.chain([others]).collect()
    }

    fn draw_grid(&self, axes: &Axes) -> Markup {
        let rows = self.rank_names.iter().enumerate().map(|(rank, name)| {
            let y = axes.y_px(rank as f64);
            let line =
                tag("line").attr("class", "grid").coord("x1", axes.left).coord("x2", axes.right());
            let label = tag("text").attr("class", "tick").attr("text-anchor", "end");
            all([
                line.coord("y1", y).coord("y2", y).empty(),
                label.coord("x", axes.left - 26.0).coord("y", y + 4.5).text(name),
            ])
        });
        all(rows.chain([axes.left_title("temperature")]))
    }

    /// Returns the replica indices, with the highlighted replicas last so that they are on top.
    fn drawing_order(&self) -> impl Iterator<Item = usize> + use<> {
        let highlighted = self.highlighted_replicas();
        let replica_count = self.paths.len();
        let others = (0..replica_count).filter({
            let highlighted = highlighted.clone();
            move |replica| !highlighted.contains(replica)
        });
        others.chain(highlighted).filter(move |replica| *replica < replica_count)
    }

    fn draw_replica(&self, axes: &Axes, replica: usize) -> Markup {
        let points: Vec<_> = self.paths[replica]
            .iter()
            .enumerate()
            .map(|(round, rank)| axes.point_px(round as f64, *rank as f64))
            .collect();
        let highlight_index =
            self.highlighted_replicas().iter().position(|highlighted| *highlighted == replica);
        let (style, class) = highlight_index
            .map_or((SeriesStyle::FaintLine, "tick"), |n| (SeriesStyle::StrongLine(n), "direct"));
        let replica_label = |(x, y): (f64, f64), anchor: &str| {
            let label = tag("text").attr("class", class).attr("text-anchor", anchor);
            label.coord("x", x).coord("y", y + 4.5).text(replica)
        };
        let ends = points.first().zip(points.last()).map(|(first, last)| {
            let (first_x, first_y) = *first;
            let (last_x, last_y) = *last;
            all([
                replica_label((first_x - 8.0, first_y), "end"),
                replica_label((last_x + 8.0, last_y), "start"),
            ])
        });
        all([style.line(curve(&points))].into_iter().chain(ends))
    }
}

/// Returns a curve that is horizontal at each point, so that crossings are visible.
fn curve(points: &[(f64, f64)]) -> String {
    let mut path = String::new();
    for (n, (x, y)) in points.iter().enumerate() {
        match n.checked_sub(1).map(|before| points[before]) {
            None => path.push_str(&format!("M{} {}", px(*x), px(*y))),
            Some((_, y_before)) if y_before == *y => path.push_str(&format!("H{}", px(*x))),
            Some((x_before, y_before)) => {
                let middle = px((x + x_before) / 2.0);
                let start = px(y_before);
                let end = px(*y);
                path.push_str(&format!("C{middle} {start} {middle} {end} {} {end}", px(*x)));
            }
        }
    }
    path
}

const LEFT_PX: f64 = 104.0;
const RIGHT_PX: f64 = 30.0;
/// The preferred height of the plot area, as far as the limits on the distance of ranks allow.
const HEIGHT_PX: f64 = 400.0;
const ROW_MIN_PX: f64 = 15.0;
const ROW_MAX_PX: f64 = 34.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn curve_is_flat_until_rank_changes() {
        let path = curve(&[(0.0, 0.0), (10.0, 0.0), (20.0, 30.0)]);
        // In an SVG path, `M` moves, `H` draws a horizontal line, and `C` draws a Bézier curve.
        assert_eq!(path, "M0 0H10C15 0 15 30 20 30");
    }

    #[test]
    fn every_replica_is_drawn_once_and_named_at_both_ends() {
        let plot = RankPlot {
            title: "RankPlot".to_owned(),
            rank_names: ["cold", "warm", "hot"].map(str::to_owned).to_vec(),
            paths: vec![vec![0, 1, 1], vec![1, 0, 0], vec![2, 2, 2]],
            ..RankPlot::default()
        };
        let figure = plot.draw("walks").svg_file();
        for replica in 0..3 {
            let label_count = figure.matches(&format!(">{replica}</text>")).count();
            assert!(label_count >= 2, "{replica}: {figure}");
        }
        assert_eq!(
            figure.matches("line strong").count(),
            4,
            "expected 2 bold lines and 2 legend entries: {figure}"
        );
        assert!(!figure.contains("NaN"));
    }

    #[test]
    fn plot_without_replicas_renders() {
        assert!(!RankPlot::default().draw("none").html().as_str().contains("NaN"));
    }
}
