//! Plot of an outcome's bars against their limits, as SVG.

use std::path::Path;

use plotters::prelude::*;

use super::outcome::{Outcome, number};
use crate::plot::{COLOURS, Canvas, Drawn, FAINT, FONT, INK, heading, picture};

/// Draws the plot to a file.
pub(super) fn bars(outcome: &Outcome, path: &Path) -> anyhow::Result<()> {
    picture(path, |canvas| draw_bars(outcome, canvas))
}

fn draw_bars(outcome: &Outcome, canvas: &Canvas<'_>) -> Drawn {
    let bars: Vec<_> = outcome.bars.iter().filter_map(|bar| Some((bar, bar.ratio?))).collect();
    if bars.is_empty() {
        return Err("none of its bars has a limit to be compared with".into());
    }
    canvas.fill(&WHITE)?;
    let canvas = heading(canvas, &format!("weft bench {}", outcome.name), &outcome.machine.to_string())?;
    let longest = bars.iter().fold(1.0, |longest: f64, (_, ratio)| longest.max(*ratio)) * 1.1;
    let mut chart = ChartBuilder::on(&canvas)
        .margin_left(16)
        .margin_right(32)
        .margin_bottom(12)
        .x_label_area_size(52)
        .y_label_area_size(8)
        .build_cartesian_2d(0.0..longest, 0.0..bars.len() as f64)?;
    chart
        .configure_mesh()
        .light_line_style(TRANSPARENT)
        .bold_line_style(FAINT)
        .disable_y_mesh()
        .y_labels(0)
        .axis_style(INK.mix(0.5))
        .label_style((FONT, 15).into_font().color(&INK))
        .axis_desc_style((FONT, 16).into_font().color(&INK))
        .x_desc("value against its limit, measured in the same run: the mark at 1")
        .draw()?;
    for (row, (bar, ratio)) in bars.iter().rev().enumerate() {
        let row = row as f64;
        let limit = bar.limit.map(number).unwrap_or_default();
        let colour = COLOURS[usize::from(bar.held == Some(false))];
        chart.draw_series([Rectangle::new([(0.0, row + 0.15), (*ratio, row + 0.45)], colour.filled())])?;
        chart.draw_series([PathElement::new([(1.0, row + 0.1), (1.0, row + 0.5)], INK.stroke_width(2))])?;
        let held = if bar.held == Some(false) { "missed" } else { "held" };
        let goal = bar.goal.as_ref().map_or_else(String::new, |goal| format!(", goal {goal} {held}"));
        let label = format!("{}: {} of {limit} {}  ({ratio:.2}{goal})", bar.id, number(bar.value), bar.unit);
        let style = (FONT, 16).into_font().color(&INK);
        chart.draw_series([Text::new(label, (longest * 0.004, row + 0.78), style)])?;
    }
    canvas.present()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::Measured;
    use crate::bench::outcome::Bar;

    #[test]
    fn a_bar_says_what_it_should_reach() {
        let speed = Bar::value("speed", 3.0, "GB/s").against(4.0).at_least(0.8);
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("bars.svg");
        bars(&Outcome::new("hash", Measured { bars: vec![speed], ..Measured::default() }), &path).unwrap();
        let svg = std::fs::read_to_string(&path).unwrap();
        assert!(svg.contains("speed: 3 of 4 GB/s  (0.75, goal &gt;= 0.8 missed)"), "{svg}");
    }
}
