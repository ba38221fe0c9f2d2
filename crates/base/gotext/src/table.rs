//! Tables.
//!
//! Lines are drawn with `+`, `-` and `|`, as in upstream's etcd 3.5 and 3.6, since scripts split rows at `|`. Upstream's 3.7 and
//! Debian's etcd draw them with box characters. Headers are in capitals and centred, cells are right-aligned.

/// Draws a table. White space at the ends of a cell is not kept.
#[must_use]
pub fn format_table(columns: &[&str], rows: &[Vec<String>]) -> String {
    format_table_with_left(columns, rows, &[])
}

/// Like [`format_table`], but the columns with the indexes in `left` are left-aligned.
#[must_use]
pub fn format_table_with_left(columns: &[&str], rows: &[Vec<String>], left: &[usize]) -> String {
    let trim =
        |row: &Vec<String>| row.iter().map(|cell| cell.trim().to_owned()).collect::<Vec<_>>();
    let rows: Vec<Vec<String>> = rows.iter().map(trim).collect();
    let width = |(index, column): (usize, &&str)| {
        let cells = rows.iter().filter_map(|row| row.get(index)).map(|cell| cell.chars().count());
        cells.chain([column.chars().count()]).max().unwrap_or(0)
    };
    let widths: Vec<usize> = columns.iter().enumerate().map(width).collect();
    let rule = {
        let bars: Vec<String> = widths.iter().map(|width| "-".repeat(width + 2)).collect();
        format!("+{}+\n", bars.join("+"))
    };
    let line = |cells: Vec<String>| format!("| {} |\n", cells.join(" | "));

    let mut text = rule.clone();
    let header = columns.iter().zip(&widths).map(|(column, width)| {
        let padding = width - column.chars().count();
        let [before, after] = [padding / 2, padding.div_ceil(2)].map(|count| " ".repeat(count));
        format!("{before}{}{after}", column.to_uppercase())
    });
    text.push_str(&line(header.collect()));
    text.push_str(&rule);
    for row in &rows {
        let cell = |(index, (cell, width)): (usize, (&String, &usize))| {
            // `format!` accepts no width above 65,535, which a key can have.
            let padding = " ".repeat(width - cell.chars().count());
            if left.contains(&index) { format!("{cell}{padding}") } else { padding + cell }
        };
        text.push_str(&line(row.iter().zip(&widths).enumerate().map(cell).collect()));
    }
    text.push_str(&rule);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_is_drawn_with_ascii_characters() {
        let rows = [
            vec!["a:1".to_owned(), " 25 kB ".to_owned()],
            vec!["\u{e4}".to_owned(), String::new()],
        ];
        let expected = "\
+----------+---------+
| ENDPOINT | DB SIZE |
+----------+---------+
|      a:1 |   25 kB |
|        \u{e4} |         |
+----------+---------+
";
        assert_eq!(format_table(&["endpoint", "db size"], &rows), expected);
    }
}
