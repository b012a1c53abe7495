//! The report for a terminal, as `weft report` and `weft up` print it.

use std::time::Duration;

use anyhow::{Context, bail};
use weft_report::{BreakRow, Findings, Group, Labels, Part, Point, Reason, Report, Span, bytes, percent, short};

use crate::http;
use crate::table::{Table, brief_time, counted, printable};

/// Characters of a bar for 100 %.
const BAR: f64 = 32.0;
/// Most rows of a table.
const ROWS_MAX: usize = 10;
/// Longest wait for findings. Gathering them waits 3 s for a router that hangs, and replays samples, for one caller at a time.
const FINDINGS_WITHIN: Duration = Duration::from_secs(30);

/// What a router or a node with this admin URL gathers from its cluster.
pub async fn findings(url: &str, span: Span) -> anyhow::Result<Findings> {
    match http::get_within(&format!("{url}/report/findings?{}", span.as_query()), FINDINGS_WITHIN).await? {
        (200, text) => {
            serde_json::from_str(&text).with_context(|| format!("{url}: its counts are those of another release"))
        }
        (status, _) => bail!("{url} answers {status}: expected the admin port of a router or a node of 0.2.0 or later"),
    }
}

/// The whole report.
pub fn text(report: &Report) -> String {
    let [since, until] = [report.span_seconds.since, report.span_seconds.until].map(Duration::from_secs);
    let span = match until.is_zero() {
        true => format!("The last {}", brief_time(since)),
        false => format!("From {} ago until {} ago", brief_time(since), brief_time(until)),
    };
    let Group { requests, prompt_tokens, .. } = report.total;
    let mut sections = vec![format!(
        "{span}: {}, {} prompt tokens, {}, {}\n\n{}\n",
        counted(requests as usize, "request"),
        short(prompt_tokens),
        counted(report.routers, "router"),
        counted(report.nodes, "node"),
        report.verdict
    )];
    if requests > 0 {
        sections.extend(details(report));
    }
    sections.extend(report.notes.iter().map(|note| format!("Note: {note}\n")));
    printable(&sections.join("\n"))
}

fn details(report: &Report) -> Vec<String> {
    let mut sections = vec![
        parts("Where the prompt tokens came from", &report.total.sources),
        parts("Why the rest was computed", &report.total.reasons),
    ];
    if !report.breaks.is_empty() {
        let row = |it: &BreakRow| {
            vec![it.application.clone(), it.says.clone(), it.place.clone(), it.requests.to_string(), short(it.tokens)]
        };
        sections.push(table(
            "Clients that change their own prefix",
            &["application", "what", "where", "requests", "tokens"],
            &report.breaks,
            row,
        ));
    }
    let Labels { model, tenant, application } = &report.by;
    for (label, groups) in [("model", model), ("tenant", tenant), ("application", application)] {
        let heads = [label, "requests", "tokens", "hits", "saved", "GPU-hours", "computed again"];
        sections.extend((groups.len() > 1).then(|| table(&format!("By {label}"), &heads, groups, group)));
    }
    for curve in &report.curves {
        let observed = brief_time(Duration::from_secs(curve.observed_seconds));
        for (tier, points) in [("memory", &curve.memory), ("drives", &curve.drives)] {
            let points: String = points.iter().map(point).collect();
            sections.push(format!("Hits of {} by {tier} a host, from {observed} of traffic\n{points}", curve.model));
        }
    }
    let actions = (1..)
        .zip(&report.actions)
        .map(|(number, it)| format!("  {number}. {}\n     fix:  {}\n     gain: {}\n", it.says, it.fix, it.gain));
    sections.push(match report.actions.is_empty() {
        true => "No change was found that would save 1 % of the computed tokens.\n".to_owned(),
        false => format!("What would save most\n{}", actions.collect::<String>()),
    });
    sections
}

fn parts(title: &str, parts: &[Part]) -> String {
    let line = |part: &Part| format!("  {:<38}{:>8} {}\n", part.says, short(part.tokens), bar(part.share));
    format!("{title}\n{}", parts.iter().filter(|part| part.tokens > 0).map(line).collect::<String>())
}

fn point(point: &Point) -> String {
    let drives =
        if point.drive_rate > 0.0 { format!("  {} from drives", percent(point.drive_rate)) } else { String::new() };
    format!(
        "  {:<4}{:>9} {}{drives}\n",
        if point.is_present { "now" } else { "" },
        bytes(point.bytes),
        bar(point.hit_rate)
    )
}

fn bar(share: f64) -> String {
    format!("{:>8}  {}", percent(share), "█".repeat((share.min(1.0) * BAR).round() as usize)).trim_end().to_owned()
}

fn group(group: &Group) -> Vec<String> {
    let again = group.reasons.iter().filter(|part| part.name != Reason::New.as_str()).map(|part| part.tokens).sum();
    let hours = format!("{:.2}", group.saved.gpu_hours).replace("-0.00", "0.00");
    vec![
        group.name.clone(),
        group.requests.to_string(),
        short(group.prompt_tokens),
        percent(group.hit_rate),
        short(group.saved.tokens),
        hours,
        short(again),
    ]
}

fn table<T>(title: &str, heads: &[&str], rows: &[T], cells: impl Fn(&T) -> Vec<String>) -> String {
    let mut table = Table::new(heads);
    for row in rows.iter().take(ROWS_MAX) {
        table.row(cells(row));
    }
    let more = if rows.len() > ROWS_MAX {
        format!(" (the first {ROWS_MAX} of {}; --json has all)", rows.len())
    } else {
        String::new()
    };
    format!("{title}{more}\n  {}\n", table.to_string().trim_end().replace('\n', "\n  "))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn findings_may_take_longer_than_other_pages() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let asking = tokio::spawn(async move { findings(&url, Span { since: 60, until: 0 }).await });
        let (mut stream, _) = listener.accept().await.unwrap();
        assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
        tokio::time::pause();
        tokio::time::sleep(Duration::from_secs(10)).await;
        tokio::time::resume();
        let body = serde_json::to_string(&Findings::default()).unwrap();
        let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        stream.write_all(response.as_bytes()).await.unwrap();
        assert_eq!(asking.await.unwrap().unwrap(), Findings::default());
    }
}
