//! Draws four tiles with what weft saves, most with a chart of the last minutes.

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Sparkline, Wrap};

use super::{FAINT, titled};
use crate::top::history::{History, Points, RATIO_ONE};
use crate::top::state::State;
use crate::top::text::{percent, short, time};

/// Draws the tiles side by side.
pub(super) fn draw(state: &State, history: &History, frame: &mut Frame<'_>, area: Rect) {
    let [hits, ttft, requests, saved] = Layout::horizontal([Constraint::Fill(1); 4]).spacing(1).areas(area);
    let (by_source, tokens) = state.hits();
    let [device, node, peers] = by_source.map(short);
    let mut of = format!("{device} device, {node} node, {peers} peers");
    let mut sources = state.prefills.iter().flat_map(|counted| &counted.sources);
    of.extend(
        sources
            .find(|it| it.name == "unknown" && it.tokens > 0)
            .map(|it| format!(", {} not reported", short(it.tokens))),
    );
    let big = format!("{} of {} tokens", percent(by_source.iter().sum(), tokens), short(tokens));
    tile("not computed", &big, &of, Some((&history.not_computed, Some(RATIO_ONE), Color::Green)), frame, hits);

    let with = state.recent.ttft_seconds;
    let without = state.recent.ttft_seconds_without;
    let big = format!("{}, 95 % {}", time(with.map(|ttft| ttft.p50)), time(with.map(|ttft| ttft.p95)));
    let of = without
        .map_or(String::new(), |ttft| format!("without {}, 95 % {}", time(Some(ttft.p50)), time(Some(ttft.p95))));
    tile("first token, median", &big, &of, Some((&history.first_token, None, Color::Cyan)), frame, ttft);

    let rate = history.per_second.map_or("–".to_owned(), |rate| format!("{rate:.1}"));
    let big = format!("{rate} a second, {} in flight", state.in_flight);
    let ended = state.requests.iter().filter(|(_, count)| **count > 0);
    let of: Vec<String> = ended.map(|(how, count)| format!("{} {}", short(*count), how.replace('_', " "))).collect();
    tile("requests", &big, &of.join(", "), Some((&history.requests, None, Color::Yellow)), frame, requests);

    let loaded = state.tenants.iter().map(|tenant| tenant.loaded_tokens).sum();
    let seconds: f64 = state.tenants.iter().map(|tenant| tenant.saved_seconds).sum();
    let (loaded, big) = match &state.prefills {
        Some(it) => (it.saved.tokens, format!("{} of GPU time", time(Some(3600.0 * it.saved.gpu_hours.max(0.0))))),
        None => (loaded, format!("{} of engine time", time(Some(seconds)))),
    };
    tile("saved", &big, &format!("{} tokens loaded", short(loaded)), None, frame, saved);
}

/// Points of a chart, their greatest possible value if there is one, and a colour.
type Spark<'a> = (&'a Points, Option<u64>, Color);

fn tile(name: &str, big: &str, says: &str, spark: Option<Spark<'_>>, frame: &mut Frame<'_>, area: Rect) {
    let block = titled(name);
    let inner = block.inner(area);
    frame.render_widget(block, area);
    let lines = if says.chars().count() > usize::from(inner.width) { 2 } else { 1 };
    let [first, second, rest] =
        Layout::vertical([Constraint::Length(1), Constraint::Max(lines), Constraint::Min(0)]).areas(inner);
    frame.render_widget(Line::styled(big, Style::new().add_modifier(Modifier::BOLD)), first);
    frame.render_widget(Paragraph::new(says).wrap(Wrap { trim: true }).style(FAINT), second);
    if let Some((points, top, colour)) = spark {
        let points = points.last(usize::from(rest.width));
        let line = Sparkline::default().data(&points).style(Style::new().fg(colour));
        frame.render_widget(if let Some(top) = top { line.max(top) } else { line }, rest);
    }
}
