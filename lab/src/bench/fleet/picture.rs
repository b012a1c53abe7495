//! Picture of the grid: a field for each cell and figure, the darker the longer people wait than with the best other
//! policy.

use std::path::Path;

use plotters::prelude::*;

use super::{Cell, FIGURES, Waits};
use crate::plot::{COLOURS, Canvas, Drawn, FONT, INK, heading, picture};

/// Draws the grid to a file: a column for each fleet, a row for each traffic.
pub(super) fn draw(cells: &[Cell], waits: &[Waits], path: &Path) -> anyhow::Result<()> {
    picture(path, |canvas| draw_cells(cells, waits, canvas))
}

fn draw_cells(cells: &[Cell], waits: &[Waits], canvas: &Canvas<'_>) -> Drawn {
    canvas.fill(&WHITE)?;
    let means = format!(
        "Each cell: {}, by load. Blue: shorter than with the best other policy; orange: longer",
        FIGURES.join(", ")
    );
    let canvas = heading(canvas, "Waiting times under weft's policy", &means)?;
    let names = |of: fn(&Cell) -> &str| {
        let mut names: Vec<_> = cells.iter().map(of).collect();
        names.dedup();
        names.sort_unstable();
        names.dedup();
        names
    };
    let fleets = names(|cell| &cell.fleet);
    let kinds = names(|cell| cell.traffic.name);
    let (width, height) = canvas.dim_in_pixel();
    let left = 150.0;
    let top = 52.0;
    let column = (f64::from(width) - left - 16.0) / fleets.len() as f64;
    let row = (f64::from(height) - top - 12.0) / kinds.len() as f64;
    let at = |x: f64, y: f64| (x.round() as i32, y.round() as i32);
    let text = (FONT, 13).into_font().color(&INK);
    for (number, name) in fleets.iter().enumerate() {
        let (line, rest) = name.split_once(", ").unwrap_or((name, ""));
        let x = left + column * number as f64;
        canvas.draw(&Text::new(line.to_owned(), at(x, 4.0), text.clone()))?;
        for (number, line) in wrapped(rest).into_iter().enumerate() {
            let y = 20.0 + 12.0 * number as f64;
            canvas.draw(&Text::new(line, at(x, y), (FONT, 11).into_font().color(&INK)))?;
        }
    }
    for (number, name) in kinds.iter().enumerate() {
        let y = top + row * (number as f64 + 0.4);
        canvas.draw(&Text::new((*name).to_owned(), at(12.0, y), text.clone()))?;
    }
    for (cell, waits) in cells.iter().zip(waits) {
        let place = |names: &[&str], name: &str| names.iter().position(|known| *known == name).unwrap_or(0) as f64;
        let loads: Vec<_> = cells.iter().filter(|one| one.fleet == cell.fleet && one.traffic == cell.traffic).collect();
        let load = loads.iter().position(|one| one.load == cell.load).unwrap_or(0) as f64;
        let wide = (column - 6.0) / FIGURES.len() as f64;
        let high = (row - 6.0) / loads.len() as f64;
        let x = left + column * place(&fleets, &cell.fleet);
        let y = top + row * place(&kinds, cell.traffic.name) + high * load;
        for (figure, ratio) in waits.ratios().into_iter().enumerate() {
            // Twice or half as long is the darkest.
            let strength = (ratio.log2().abs() * 1.2).clamp(0.05, 1.0);
            let colour = COLOURS[usize::from(ratio > 1.05)].mix(strength);
            let x = x + wide * figure as f64;
            canvas.draw(&Rectangle::new([at(x, y), at(x + wide - 1.0, y + high - 1.0)], colour.filled()))?;
        }
    }
    canvas.present()?;
    Ok(())
}

/// Splits a text into lines that fit over a column.
fn wrapped(text: &str) -> Vec<String> {
    const LETTERS: usize = 11;
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut().filter(|line| line.len() + word.len() < LETTERS) {
            Some(line) => *line = format!("{line} {word}"),
            None => lines.push(word.to_owned()),
        }
    }
    lines
}
