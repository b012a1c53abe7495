//! Plot of hit rates over the size of the tier, one panel per workload.

use std::path::Path;

use plotters::prelude::*;

use super::Curves;
use super::replay::NAMES;
use crate::plot::{COLOURS, Canvas, Drawn, FAINT, FONT, INK, heading, picture};

/// Draws the plot to a file.
pub(super) fn draw(all: &[Curves], path: &Path) -> anyhow::Result<()> {
    picture(path, |canvas| panels(all, canvas))
}

fn panels(all: &[Curves], canvas: &Canvas<'_>) -> Drawn {
    canvas.fill(&WHITE)?;
    let canvas =
        heading(canvas, "weft bench evict", "prompt tokens saved, by eviction policy and size of the node's memory")?;
    for (panel, curves) in canvas.split_evenly((1, all.len().max(1))).iter().zip(all) {
        curves.panel(panel)?;
    }
    canvas.present()?;
    Ok(())
}

impl Curves {
    fn panel(&self, canvas: &Canvas<'_>) -> Drawn {
        let rooms: Vec<f64> = self.rooms.iter().map(|room| room.share * 100.0).collect();
        let range = rooms.iter().copied().fold(100.0, f64::min)..rooms.iter().copied().fold(0.0, f64::max);
        let mut chart = ChartBuilder::on(canvas)
            .caption(&self.name, (FONT, 18).into_font().color(&INK))
            .margin(12)
            .x_label_area_size(48)
            .y_label_area_size(44)
            .build_cartesian_2d(range.log_scale().with_key_points(rooms), 0.0..self.bound * 105.0)?;
        chart
            .configure_mesh()
            .light_line_style(TRANSPARENT)
            .bold_line_style(FAINT)
            .axis_style(INK.mix(0.5))
            .label_style((FONT, 13).into_font().color(&INK))
            .axis_desc_style((FONT, 14).into_font().color(&INK))
            .x_desc("memory, % of all distinct blocks")
            .x_label_formatter(&|room| format!("{room:.0}"))
            .y_label_formatter(&|share| format!("{share:.0} %"))
            .draw()?;
        let points = |of: &dyn Fn(&super::Room) -> f64| {
            self.rooms.iter().map(|room| (room.share * 100.0, of(room) * 100.0)).collect::<Vec<_>>()
        };
        let mut lines = vec![("optimum", points(&|room| room.optimum), INK.stroke_width(2))];
        // Our policy is drawn last, so that its line is on top.
        for (at, (name, colour)) in NAMES.iter().zip(COLOURS.iter().rev()).enumerate() {
            let width = if *name == "weft" { 4 } else { 2 };
            lines.push((name, points(&|room| room.rates[at]), colour.stroke_width(width)));
        }
        for (name, line, style) in lines {
            chart
                .draw_series(LineSeries::new(line, style))?
                .label(name)
                .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], style));
        }
        chart
            .configure_series_labels()
            .position(SeriesLabelPosition::LowerRight)
            .legend_area_size(24)
            .label_font((FONT, 13).into_font().color(&INK))
            .background_style(WHITE.mix(0.9))
            .border_style(FAINT)
            .draw()?;
        Ok(())
    }
}
