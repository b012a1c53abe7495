//! The picture of a plan: hit rate, time to first token and GPUs over the size of host memory, a line for each disk.

use std::path::Path;

use plotters::prelude::*;

use super::fleet::size as size_of;
use super::report::{Report, Row, percent};
use crate::plot::{COLOURS, Canvas, Drawn, FAINT, FONT, INK, heading, picture};
use crate::table::printable;

/// A figure that is drawn, and its value without weft.
struct Panel {
    title: &'static str,
    value: fn(&Row) -> f64,
    without_weft: f64,
    label: fn(&f64) -> String,
}

/// Points of one line, with the name of the line.
type Line = (String, Vec<f64>);

/// Draws the picture to a file.
pub(super) fn draw(report: &Report, path: &Path) -> anyhow::Result<()> {
    picture(path, |canvas| panels(report, canvas))
}

fn panels(report: &Report, canvas: &Canvas<'_>) -> Drawn {
    canvas.fill(&WHITE)?;
    let subtitle = match report.infinite_cache {
        Some(share) => format!("{}; an infinite cache would save {}", printable(&report.source), percent(share)),
        None => format!("{}, by how much of each prompt is cached", printable(&report.source)),
    };
    let canvas = heading(canvas, "What a shared KV cache is worth", &subtitle)?;
    let panels = [
        Panel {
            title: "prompt tokens from the cache",
            value: |row| 100.0 * row.figures.hit_rate,
            without_weft: 100.0 * report.without_weft.hit_rate,
            label: |share| format!("{share:.0} %"),
        },
        Panel {
            title: "mean time to first token",
            value: |row| row.figures.ttft_mean_s,
            without_weft: report.without_weft.ttft_mean_s,
            label: |seconds| format!("{} s", (seconds * 1000.0).round() / 1000.0),
        },
        Panel {
            title: "GPUs needed",
            value: |row| f64::from(row.gpus_needed),
            without_weft: f64::from(report.gpus),
            label: |gpus| format!("{gpus:.0}"),
        },
    ];
    for (panel, area) in panels.iter().zip(canvas.split_evenly((1, panels.len()))) {
        panel.draw(report, &area)?;
    }
    canvas.present()?;
    Ok(())
}

impl Panel {
    /// Names along the axis below, and the lines.
    fn lines(&self, report: &Report) -> (Vec<String>, Vec<Line>) {
        let (mut names, mut lines): (Vec<String>, Vec<Line>) = Default::default();
        for row in &report.rows {
            let (name, line) = match (&row.size, row.assumed_hit_rate) {
                (Some(size), _) if size.disk.bytes() == 0 => (size_of(size.host_memory), "weft, no disk".to_owned()),
                (Some(size), _) => (size_of(size.host_memory), format!("weft, {} of disk", size_of(size.disk))),
                (None, share) => (percent(share.unwrap_or_default()), "if cached".to_owned()),
            };
            if !names.contains(&name) {
                names.push(name);
            }
            match lines.iter_mut().find(|(known, _)| *known == line) {
                Some((_, points)) => points.push((self.value)(row)),
                None => lines.push((line, vec![(self.value)(row)])),
            }
        }
        (names, lines)
    }

    fn draw(&self, report: &Report, canvas: &Canvas<'_>) -> Drawn {
        let (names, lines) = self.lines(report);
        let last = names.len().saturating_sub(1);
        let values = lines.iter().flat_map(|(_, points)| points).copied();
        let highest = values.fold(self.without_weft, f64::max).max(f64::MIN_POSITIVE);
        let mut chart = ChartBuilder::on(canvas)
            .caption(self.title, (FONT, 17).into_font().color(&INK))
            .margin(12)
            .x_label_area_size(48)
            .y_label_area_size(52)
            .build_cartesian_2d((0..last).into_segmented(), 0.0..highest * 1.3)?;
        chart
            .configure_mesh()
            .light_line_style(TRANSPARENT)
            .bold_line_style(FAINT)
            .axis_style(INK.mix(0.5))
            .label_style((FONT, 12).into_font().color(&INK))
            .axis_desc_style((FONT, 14).into_font().color(&INK))
            .x_desc(if report.infinite_cache.is_some() { "memory of each host" } else { "cached part of each prompt" })
            .x_label_formatter(&|place| match place {
                SegmentValue::CenterOf(place) => names.get(*place).cloned().unwrap_or_default(),
                _ => String::new(),
            })
            .y_label_formatter(&self.label)
            .draw()?;
        let without = vec![self.without_weft; names.len()];
        let today = ("without weft".to_owned(), without, INK.stroke_width(2));
        let colours = COLOURS.iter().cycle().map(|colour| colour.stroke_width(3));
        let lines = lines.into_iter().zip(colours).map(|((name, points), style)| (name, points, style));
        for (name, points, style) in std::iter::once(today).chain(lines) {
            let points: Vec<_> =
                points.into_iter().enumerate().map(|(place, value)| (SegmentValue::CenterOf(place), value)).collect();
            chart.draw_series(points.iter().map(|point| Circle::new(point.clone(), 3, style)))?;
            chart
                .draw_series(LineSeries::new(points, style))?
                .label(name)
                .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], style));
        }
        chart
            .configure_series_labels()
            .position(SeriesLabelPosition::UpperRight)
            .legend_area_size(24)
            .label_font((FONT, 12).into_font().color(&INK))
            .background_style(WHITE.mix(0.9))
            .border_style(FAINT)
            .draw()?;
        Ok(())
    }
}
