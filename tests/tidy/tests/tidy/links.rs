//! Checks that links in the documentation are not broken.

use std::fs;
use std::path::Path;

/// The anchor that a heading gets: its words in lower case, joined by `-`, without other characters.
fn anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().to_lowercase();
    kept.chars().filter(|c| c.is_alphanumeric() || "-_ ".contains(*c)).map(|c| if c == ' ' { '-' } else { c }).collect()
}

/// Whether a page has a heading with this anchor.
fn has_heading(page: &Path, wanted: &str) -> bool {
    fs::read_to_string(page).is_ok_and(|text| text.lines().any(|line| line.starts_with('#') && anchor(line) == wanted))
}

#[test]
fn every_relative_link_leads_to_a_file_and_a_heading() {
    let mut faults = Vec::new();
    let mut links = 0;
    for file in weft_tidy::files() {
        if file.extension().is_none_or(|kind| kind != "md") {
            continue;
        }
        let page = weft_tidy::root().join(&file);
        let text = fs::read_to_string(&page).unwrap();
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if link.contains("://") || link.starts_with("mailto:") {
                continue;
            }
            links += 1;
            let (path, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = if path.is_empty() { page.clone() } else { page.parent().unwrap().join(path) };
            let is_page = target.extension().is_some_and(|kind| kind == "md");
            if !target.exists() || (is_page && !heading.is_empty() && !has_heading(&target, heading)) {
                faults.push(format!("{}: ({link}) leads nowhere", file.display()));
            }
        }
    }
    assert!(links > 5, "only {links} links found: the check itself is broken");
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
