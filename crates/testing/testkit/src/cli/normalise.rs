//! Replaces values that may differ between two servers: lease ids, ports, times, sizes, patch versions.
//!
//! Member and cluster ids are *not* replaced: both servers start with equal names and URLs, so their ids are equal, and
//! so are revisions, terms, raft indexes and hashes. Any other difference is reported.

use std::fmt::Write;

/// Values of a session that differ from run to run.
#[derive(Debug, Default)]
pub struct Names {
    /// Texts to replace, with their replacements, in this order.
    pub replace: Vec<(String, String)>,
}

/// Normalises one text of a transcript.
pub fn normalise(text: &str, names: &Names) -> String {
    let mut text = text.to_owned();
    for (from, to) in &names.replace {
        text = text.replace(from, to);
    }
    let mut out = String::with_capacity(text.len());
    let mut previous = "";
    for line in text.lines() {
        // Before 3.5.34, the status of an endpoint has the term twice in the format `fields`.
        let is_repeated =
            line.starts_with("\"RaftTerm\" : ") && previous.starts_with("\"RaftIndex\" : ");
        previous = line;
        // Our etcdctl explains some errors in a line before them.
        if is_repeated || line.starts_with("Hint: ") {
            continue;
        }
        if let Some(events) = watch_events(line) {
            out.extend(events.iter().map(|event| format!("{event}\n")));
            continue;
        }
        match log_line(line) {
            // `auth enable` handles this error, so our etcdctl does not warn about it.
            Some(short) if short.ends_with("root user does not have root role") => continue,
            Some(short) => out.push_str(&short),
            None => out.push_str(&plain_line(line)),
        }
        out.push('\n');
    }
    sort_key_lines(&out)
}

/// Sorts consecutive lines `"Key" : …`: the keys of a lease in the format `fields`. Those of a range have other lines
/// in between.
fn sort_key_lines(text: &str) -> String {
    let mut lines: Vec<&str> = text.lines().collect();
    for run in lines.chunk_by_mut(|a, b| a.starts_with("\"Key\" : ") && b.starts_with("\"Key\" : "))
    {
        run.sort_unstable();
    }
    lines.iter().map(|line| format!("{line}\n")).collect()
}

/// Splits a watch response in JSON into its events, one per line: the number of revisions in a response depends on
/// timing, the order of the events does not. Returns `None` for other lines, and for a response without events.
pub(super) fn watch_events(line: &str) -> Option<Vec<String>> {
    let json: serde_json::Value = serde_json::from_str(line).ok()?;
    json.get("CompactRevision")?;
    let events = json.get("Events")?.as_array()?;
    Some(events.iter().map(ToString::to_string).collect())
        .filter(|events: &Vec<String>| !events.is_empty())
}

/// Shortens a line of etcdctl's own log (JSON on standard error) to level, message and error, without time and source file.
fn log_line(line: &str) -> Option<String> {
    let json: serde_json::Value = serde_json::from_str(line).ok()?;
    let message = json.get("msg")?.as_str()?;
    let level = json.get("level")?.as_str()?;
    let mut out = format!("[{level}] {message}");
    if let Some(error) = json.get("error").and_then(|error| error.as_str()) {
        let _ = write!(out, ": {error}");
    }
    Some(out)
}

fn plain_line(line: &str) -> String {
    let mut words = Vec::new();
    for word in split_keeping(line) {
        words.push(replace_word(word));
    }
    let mut line = words.concat();
    for (key, name) in [
        ("\"dbSize\":", "<size>"),
        ("\"dbSizeInUse\":", "<size>"),
        ("\"totalSize\":", "<size>"),
        ("\"DBSize\" : ", "<size>"),
        ("\"DBSizeInUse\" : ", "<size>"),
        ("\"remaining_bytes\":", "<size>"),
    ] {
        line = replace_number_after(&line, key, name);
    }
    if line.contains("\"totalKey\":") {
        // The hash covers the whole snapshot, and its rows about members differ between patch versions (3.5.16 leaves
        // out the client URLs, 3.5.30 does not). HashKV compares the keys.
        line = replace_number_after(&line, "\"hash\":", "<hash>");
    }
    for key in ["remaining(", "\"ttl\":", "\"TTL\" : "] {
        line = replace_remaining_after(&line, key);
    }
    for (open, close, separator) in [("attached keys([", "])", " "), ("\"keys\":[", "]", ",")] {
        line = sort_between(&line, open, close, separator);
    }
    // The column widths of a table depend on the replaced cells, so blanks and rules are not compared.
    if line.starts_with(['|', '+', '│', '┌', '├', '└']) { squeeze(&line) } else { line }
}

/// Splits a line into words and the text between them. Together the parts are the whole line.
fn split_keeping(line: &str) -> impl Iterator<Item = &str> {
    let is_word = |c: char| c.is_alphanumeric() || matches!(c, '.' | '-' | 'µ');
    let mut rest = line;
    std::iter::from_fn(move || {
        let first = rest.chars().next()?;
        let end = rest.find(|c| is_word(c) != is_word(first)).unwrap_or(rest.len());
        let (head, tail) = rest.split_at(end);
        rest = tail;
        Some(head)
    })
}

fn replace_word(word: &str) -> String {
    if is_duration(word) {
        return "<took>".to_owned();
    }
    if let Some(patch) = word.strip_prefix("3.5.")
        && !patch.is_empty()
        && patch.chars().all(|c| c.is_ascii_digit())
    {
        return "3.5.<patch>".to_owned();
    }
    word.to_owned()
}

/// Returns true for durations as Go prints them: `1.234567ms`, `56.7µs`, `1.5s`. Whole seconds (`10s`) are a lease's
/// TTL, which is compared.
fn is_duration(word: &str) -> bool {
    let number =
        |text: &str| text.contains('.') && text.chars().all(|c| c.is_ascii_digit() || c == '.');
    let whole =
        |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_digit() || c == '.');
    ["ms", "µs", "ns"].iter().any(|unit| word.strip_suffix(unit).is_some_and(whole))
        || word.strip_suffix('s').is_some_and(number)
}

fn replace_number_after(line: &str, key: &str, name: &str) -> String {
    let Some(at) = line.find(key) else { return line.to_owned() };
    let (head, tail) = line.split_at(at + key.len());
    let digits = tail.find(|c: char| !c.is_ascii_digit()).unwrap_or(tail.len());
    if digits == 0 {
        return line.to_owned();
    }
    format!("{head}{name}{}", tail.get(digits..).unwrap_or_default())
}

/// Replaces the remaining TTL of a lease shortly after its grant. Scripts grant hundreds of seconds, so a number
/// up to 60 below a multiple of 100 is a remaining TTL. A TTL that was not counted down is kept and compared.
fn replace_remaining_after(line: &str, key: &str) -> String {
    let Some(at) = line.find(key) else { return line.to_owned() };
    let (head, tail) = line.split_at(at + key.len());
    let digits = tail.find(|c: char| !c.is_ascii_digit()).unwrap_or(tail.len());
    let (number, rest) = tail.split_at(digits);
    match number.parse::<u64>() {
        Ok(number) if number % 100 >= 40 => format!("{head}<remaining>{rest}"),
        Ok(_) | Err(_) => line.to_owned(),
    }
}

/// Sorts a list whose order etcd does not define (the keys of a lease).
fn sort_between(line: &str, open: &str, close: &str, separator: &str) -> String {
    let parts =
        line.split_once(open).and_then(|(head, rest)| Some((head, rest.split_once(close)?)));
    let Some((head, (list, tail))) = parts else { return line.to_owned() };
    let mut items: Vec<&str> = list.split(separator).collect();
    items.sort_unstable();
    format!("{head}{open}{}{close}{tail}", items.join(separator))
}

/// Normalises a line of a table: repeated blanks and dashes become one, sizes (`25 kB`) become `<size>`, and
/// box-drawing characters become plain ones. etcdctl 3.5.16 draws `+--+`, Debian's 3.5.30 `┌──┐`.
fn squeeze(line: &str) -> String {
    let mut out = String::new();
    let mut last = None;
    for c in line.chars() {
        let c = match c {
            '┌' | '┐' | '└' | '┘' | '├' | '┤' | '┬' | '┴' | '┼' => '+',
            '─' => '-',
            '│' => '|',
            c => c,
        };
        if matches!(c, ' ' | '-') && last == Some(c) {
            continue;
        }
        out.push(c);
        last = Some(c);
    }
    let is_size = |cell: &str| {
        let mut words = cell.split_whitespace();
        words.next().is_some_and(|word| word.parse::<f64>().is_ok())
            && words.next().is_some_and(|unit| matches!(unit, "B" | "kB" | "MB" | "GB"))
    };
    let cells: Vec<&str> =
        out.split('|').map(|cell| if is_size(cell) { " <size> " } else { cell }).collect();
    cells.join("|")
}

/// Replaces sizes (`25 kB`) in a line of comma-separated cells, as `endpoint status` prints it.
pub(super) fn sizes_in_cells(line: &str) -> String {
    let is_size = |cell: &str| {
        cell.split_once(' ').is_some_and(|(number, unit)| {
            number.parse::<f64>().is_ok() && matches!(unit, "B" | "kB" | "MB" | "GB")
        })
    };
    line.split(", ")
        .map(|cell| if is_size(cell) { "<size>" } else { cell })
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: &str) {
        assert_eq!(normalise(text, &Names::default()).trim_end(), expected);
    }

    #[test]
    fn normalise_replaces_times_sizes_and_patch_versions() {
        check("x is healthy: took = 1.25ms", "x is healthy: took = <took>");
        check("\"dbSize\":20480,\"leader\":5", "\"dbSize\":<size>,\"leader\":5");
        check("\"Version\" : \"3.5.16\"", "\"Version\" : \"3.5.<patch>\"");
        check(
            "\"RaftIndex\" : 7\n\"RaftTerm\" : 2\n\"Errors\" : []",
            "\"RaftIndex\" : 7\n\"Errors\" : []",
        );
        check("| 25 kB |   5 |", "| <size> | 5 |");
        check("│  25 kB │ 5 │", "| <size> | 5 |");
    }

    #[test]
    fn normalise_keeps_ttls_and_raft_indexes() {
        check("granted with TTL(10s)", "granted with TTL(10s)");
        check("\"raftIndex\":17", "\"raftIndex\":17");
    }

    #[test]
    fn normalise_keeps_level_message_and_error_of_log_lines() {
        check(
            r#"{"level":"warn","ts":"2026","msg":"retrying","error":"no"}"#,
            "[warn] retrying: no",
        );
    }
}
