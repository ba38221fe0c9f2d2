//! Changes variables in a member's environment file, and keeps all its other lines.

use std::path::Path;

use crate::{Error, io_error, refuse};

/// A file with one `NAME=VALUE` on each line, as systemd and shells read it. The last assignment of a variable counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EnvironmentFile {
    lines: Vec<String>,
}

struct Assignment<'a> {
    /// The indentation, and `export ` if the line has it.
    prefix: &'a str,
    name: &'a str,
    value: &'a str,
}

impl EnvironmentFile {
    /// Refuses a value that may continue on the next line, because a change would replace only its beginning.
    pub(crate) fn read(path: &Path) -> Result<Self, Error> {
        let text = std::fs::read_to_string(path).map_err(io_error("read", path))?;
        for Assignment { name, value, .. } in text.lines().filter_map(Assignment::parse) {
            let is_open = |quote: char| value.starts_with(quote) && !value[1..].contains(quote);
            if value.ends_with('\\') || is_open('"') || is_open('\'') {
                return refuse(format!(
                    "{}: write the value of {name} on one line",
                    path.display()
                ));
            }
        }
        Ok(Self { lines: text.lines().map(str::to_owned).collect() })
    }

    /// Returns a variable's value without its quotes.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        let last = self.assignments().rfind(|assignment| assignment.name == name)?;
        Some(last.value.trim_matches(['"', '\'']))
    }

    /// Replaces each assignment of a variable, or appends one. The value must need no quotes.
    pub(crate) fn set(&mut self, name: &str, value: &str) {
        if self.get(name).is_none() {
            // systemd ignores lines with `export`, which a file may have for the operator's shell.
            let last = self.assignments().rfind(|assignment| assignment.name.starts_with("ETCD_"));
            let prefix = last.map_or("", |last| last.prefix);
            let line = format!("{prefix}{name}={value}");
            self.lines.push(line);
        }
        for line in &mut self.lines {
            if let Some(old) = Assignment::parse(line)
                && old.name == name
            {
                *line = format!("{}{name}={value}", old.prefix);
            }
        }
    }

    pub(crate) fn text(&self) -> String {
        self.lines.join("\n") + "\n"
    }

    fn assignments(&self) -> impl DoubleEndedIterator<Item = Assignment<'_>> {
        self.lines.iter().filter_map(|line| Assignment::parse(line))
    }
}

impl<'a> Assignment<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let rest = line.trim_start().trim_start_matches("export ").trim_start();
        if rest.starts_with(['#', ';']) {
            return None;
        }
        let (name, value) = rest.split_once('=')?;
        Some(Self { prefix: line.strip_suffix(rest)?, name: name.trim(), value: value.trim() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_variable_gets_the_form_of_the_members_own() {
        for prefix in ["", "export "] {
            let lines = vec![format!("{prefix}ETCD_NAME=a"), "export ETCDCTL_API=3".to_owned()];
            let mut file = EnvironmentFile { lines };
            file.set("ETCD_AUTO_JOIN", "true");
            assert_eq!(file.lines[2], format!("{prefix}ETCD_AUTO_JOIN=true"));
        }
    }
}
