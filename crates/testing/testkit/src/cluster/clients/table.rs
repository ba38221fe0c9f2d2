//! Prints a column as a Markdown table, with a line for each row.

use std::fmt;

use super::Comparison;
use super::cells::{Cell, Fate};
use super::events::Event;
use super::judgement::Measure;
use super::rows::name;

/// Texts that are printed for one cell. Errors that contain ids or times are all different.
const TEXTS_MAX: usize = 6;

/// Characters that are printed of one text.
const TEXT_CHARACTERS_MAX: usize = 240;

/// The results of one event.
#[derive(Debug)]
pub struct Column {
    pub(super) event: Event,
    pub(super) comparisons: Vec<Comparison>,
}

impl Column {
    /// The number of cells.
    pub fn cells(&self) -> usize {
        self.comparisons.len()
    }

    /// Returns a line for each failing cell.
    pub fn failures(&self) -> Vec<String> {
        let failing = self.comparisons.iter().filter(|comparison| !comparison.worse.is_empty());
        failing
            .map(|cell| format!("{}: {}: {}", self.event, cell.row, titles(&cell.worse)))
            .collect()
    }

    /// Returns the table's lines as lists of fields, beginning with the header.
    fn lines(&self) -> Vec<Vec<String>> {
        let mut header = ["library", "endpoints", "login"].map(String::from).to_vec();
        header.extend(Measure::ALL.map(|measure| title(measure).to_owned()));
        header.push("result".to_owned());
        let mut lines = vec![header];
        for comparison in &self.comparisons {
            let row = comparison.row;
            let mut line = vec![name(&row.library), name(&row.endpoints), name(&row.login)];
            line.extend(Measure::ALL.map(|measure| figures(comparison, measure)));
            let result = match (comparison.worse.is_empty(), comparison.earlier.is_empty()) {
                (false, _) => "**FAILED**",
                (true, false) => "ok when repeated",
                (true, true) => "ok",
            };
            line.push(result.to_owned());
            lines.push(line);
        }
        lines
    }
}

impl fmt::Display for Column {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stopped =
            if self.event.has_stopped_control() { " / etcd with stopped members" } else { "" };
        writeln!(f, "### {}\n\nFigures: retcd / etcd{stopped}.", self.event)?;
        let lines = self.lines();
        if lines.iter().flatten().any(|field| field.contains('?')) {
            writeln!(f, "Each ? is a watch that ended with `no leader`, as etcd's may by chance.")?;
        }
        writeln!(f)?;
        write_table(f, &lines)?;
        for comparison in &self.comparisons {
            let row = comparison.row;
            if !comparison.worse.is_empty() {
                writeln!(f, "\n{row} is worse in {}:", titles(&comparison.worse))?;
                write_texts(f, "retcd", &comparison.subject)?;
                if let Some(control) = comparison.controls.last() {
                    write_texts(f, "etcd", control)?;
                }
            } else if let Some((cell, worse)) = comparison.earlier.first() {
                writeln!(f, "\n{row} passed when repeated. It was worse in {}:", titles(worse))?;
                write_texts(f, "retcd", cell)?;
            }
        }
        Ok(())
    }
}

fn write_table(f: &mut fmt::Formatter<'_>, lines: &[Vec<String>]) -> fmt::Result {
    let width = |index: usize| lines.iter().map(|line| line[index].len()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..lines[0].len()).map(width).collect();
    let rule: Vec<String> = widths.iter().map(|width| "-".repeat(*width)).collect();
    for line in [&lines[0], &rule].into_iter().chain(&lines[1..]) {
        for (field, width) in line.iter().zip(&widths) {
            write!(f, "| {field:width$} ")?;
        }
        writeln!(f, "|")?;
    }
    Ok(())
}

fn write_texts(f: &mut fmt::Formatter<'_>, server: &str, cell: &Cell) -> fmt::Result {
    // Losses come before the errors of calls.
    let mut texts: Vec<_> = cell.texts.iter().collect();
    texts.sort_by_key(|(text, _)| text.starts_with("put ") || text.starts_with("get "));
    for (text, count) in texts.into_iter().take(TEXTS_MAX) {
        let times = if *count > 1 { format!(" ({count} times)") } else { String::new() };
        writeln!(f, "- {server}: {text:.TEXT_CHARACTERS_MAX$}{times}")?;
    }
    Ok(())
}

/// Returns the figures of retcd and the controls, in bold if retcd is worse.
fn figures(comparison: &Comparison, measure: Measure) -> String {
    let mut figures = vec![figure(&comparison.subject, measure)];
    for controls in [&comparison.controls, &comparison.stopped_controls] {
        if !controls.is_empty() {
            figures.push(figure(&Cell::worst(controls), measure));
        }
    }
    let text = figures.join(" / ");
    if comparison.worse.contains(&measure) { format!("**{text}**") } else { text }
}

fn figure(cell: &Cell, measure: Measure) -> String {
    let count = |fate| cell.watches.iter().filter(|watch| watch.fate == fate).count();
    match measure {
        Measure::FailedCalls => cell.failed_calls.to_string(),
        Measure::LostWatches => {
            format!("{}{}", count(Fate::Lost), "?".repeat(count(Fate::NoLeader)))
        }
        Measure::LostLeases => usize::from(cell.has_lost_lease).to_string(),
        Measure::Unexpected => {
            let counts = cell.watches.map(|watch| watch.empty_responses + watch.wrong_events);
            counts.iter().sum::<usize>().to_string()
        }
        Measure::Delay => format!("{:.1}", cell.longest_delay().as_secs_f64()),
    }
}

fn title(measure: Measure) -> &'static str {
    match measure {
        Measure::FailedCalls => "failed calls",
        Measure::LostWatches => "lost watches",
        Measure::LostLeases => "lost leases",
        Measure::Unexpected => "unexpected responses",
        Measure::Delay => "longest delay (s)",
    }
}

fn titles(measures: &[Measure]) -> String {
    measures.iter().map(|measure| title(*measure)).collect::<Vec<_>>().join(", ")
}
