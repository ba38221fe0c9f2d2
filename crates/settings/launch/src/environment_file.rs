//! Reads and changes a file of `NAME=VALUE` lines, by the rules of systemd's `EnvironmentFile=`.
//!
//! A value runs to the end of its line, and quotes count only at its start. Where versions of systemd disagree, a value is marked as
//! unknown, or the whole file is [unclear](EnvironmentFile::unclear). A shell or Docker may read the file too, so each assignment also
//! says whether a shell would get the same value.

use std::ops::Range;

use crate::{UNKNOWN, Variables, is_variable_name};

/// An environment file. The last assignment of a variable counts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EnvironmentFile {
    text: String,
    assignments: Vec<Assignment>,
    /// The places of the lines that are no assignment and no comment.
    strays: Vec<Range<usize>>,
    unclear: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Assignment {
    name: String,
    value: Value,
    /// systemd ignores a line that begins with `export`.
    is_exported: bool,
    /// The place of the value in the file, with its quotes.
    place: Range<usize>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Value {
    text: String,
    /// The number of bytes that it takes in the file.
    length: usize,
    differs_in_shell: bool,
    has_open_quote: bool,
}

impl EnvironmentFile {
    /// Accepts any text.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut file = Self { text: text.to_owned(), ..Self::default() };
        if !text.ends_with('\n') {
            file.text.push('\n');
        }
        let text = file.text.clone();
        let mut rest = text.trim_start();
        while let Some(line) = rest.lines().next() {
            let start = text.len() - rest.len();
            let mut end = start + line.len();
            if is_comment(line) {
                if may_hide(line, rest.lines().nth(1).unwrap_or_default()) {
                    file.note_unclear(start, HIDING_COMMENT);
                }
            } else if let Some((key, _)) = line.split_once('=') {
                let value_start = start + key.len() + 1;
                let value = Value::read(&text[value_start..]);
                end = value_start + value.length;
                if value.has_open_quote {
                    file.note_unclear(start, "a quote is not closed");
                }
                let exported = key.strip_prefix("export ");
                let name = exported.unwrap_or(key).trim().to_owned();
                if is_variable_name(&name) {
                    let is_exported = exported.is_some();
                    let place = value_start..end;
                    file.assignments.push(Assignment { name, value, is_exported, place });
                } else {
                    file.strays.push(start..end);
                }
            } else {
                file.strays.push(start..end);
            }
            rest = text[end..].trim_start();
        }
        file
    }

    fn note_unclear(&mut self, place: usize, cause: &str) {
        if self.unclear.is_none() {
            self.unclear = Some(format!("line {}: {cause}", self.line_number(place)));
        }
    }

    fn line_number(&self, place: usize) -> usize {
        self.text[..place].matches('\n').count() + 1
    }

    /// Returns the first reason why it is not certain which lines are assignments.
    #[must_use]
    pub fn unclear(&self) -> Option<&str> {
        self.unclear.as_deref()
    }

    /// Returns the whole file.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns a variable's value without its quotes.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.assignments.iter().rfind(|own| own.name == name).map(|own| own.value.text.as_str())
    }

    /// Returns a variable whose value has several lines. A missing quote can make other settings a part of such a value.
    #[must_use]
    pub fn continued_variable(&self) -> Option<&str> {
        let found = self.assignments.iter().find(|own| self.text[own.place.clone()].contains('\n'));
        found.map(|own| own.name.as_str())
    }

    /// Replaces each value of a variable, and keeps all other text. The value must need no quotes.
    ///
    /// The member must get the variable as it gets `ETCD_NAME`, with or without `export`. If no line has that form, this appends one.
    pub fn set(&mut self, name: &str, value: &str) {
        let model = self.assignments.iter().rfind(|own| own.name == "ETCD_NAME");
        let is_exported = model.is_some_and(|own| own.is_exported);
        let mut text = self.text.clone();
        let mut has_line = false;
        for old in self.assignments.iter().rev().filter(|own| own.name == name) {
            text.replace_range(old.place.clone(), value);
            has_line |= old.is_exported == is_exported;
        }
        if !has_line {
            let prefix = if is_exported { "export " } else { "" };
            text += &format!("{prefix}{name}={value}\n");
        }
        *self = Self::parse(&text);
    }

    /// Returns the variables that a service gets from the file.
    pub(crate) fn for_systemd(&self) -> Variables {
        let read = self.assignments.iter().filter(|own| !own.is_exported);
        read.map(|own| (own.name.clone(), own.value.text.clone())).collect()
    }

    /// Returns the variables if either systemd or a shell may read the file. `A=b # c` is unknown, because systemd keeps the comment.
    pub(crate) fn for_any_reader(&self) -> Variables {
        let mut variables = Variables::new();
        for Assignment { name, value, .. } in &self.assignments {
            let text = &value.text;
            let known =
                if value.differs_in_shell { format!("{UNKNOWN}{text}") } else { text.clone() };
            variables.insert(name.clone(), known);
        }
        variables
    }

    pub(crate) fn exports_settings(&self) -> bool {
        self.assignments.iter().any(|own| own.is_exported && own.name.starts_with("ETCD_"))
    }

    /// Returns the lines that are no assignment and no comment.
    pub(crate) fn stray_lines(&self) -> impl Iterator<Item = &str> {
        self.strays.iter().map(|place| &self.text[place.clone()])
    }

    /// Returns the number of the first line that only a script or another kind of file would have.
    pub(crate) fn foreign_line(&self) -> Option<usize> {
        if self.text.starts_with("#!") {
            return Some(1);
        }
        self.strays.first().map(|place| self.line_number(place.start))
    }
}

impl Value {
    /// Reads what follows an equals sign.
    fn read(text: &str) -> Self {
        let mut value = Self { length: text.len(), ..Self::default() };
        let mut quote = None;
        // Whether a character outside of quotes has come. From then on, quotes and spaces are a part of the value.
        let mut is_bare = false;
        let mut follows_space = false;
        let mut characters = text.char_indices().peekable();
        while let Some((at, character)) = characters.next() {
            match (quote, character) {
                (Some(open), _) if open == character => quote = None,
                (None, '\n' | '\r') => {
                    value.length = at;
                    break;
                }
                (None, ' ' | '\t') => {
                    follows_space |= !value.text.is_empty();
                    if is_bare {
                        value.text.push(character);
                    }
                }
                (None, '\'' | '"') if !is_bare => {
                    value.differs_in_shell |= follows_space;
                    quote = Some(character);
                }
                (None, '\\') => {
                    is_bare = true;
                    value.text.extend(
                        characters.next().map(|(_, next)| next).filter(|next| *next != '\n'),
                    );
                }
                (Some(open), '\\') => {
                    match characters.next_if(|(_, next)| open == '"' && "\"\\`$\n".contains(*next))
                    {
                        Some((_, '\n')) => {}
                        Some((_, escaped)) => value.text.push(escaped),
                        // Old versions of systemd drop this backslash, and new ones keep it.
                        None => value.text.push(UNKNOWN),
                    }
                }
                (Some(open), _) => {
                    value.differs_in_shell |= open == '"' && "$`".contains(character);
                    value.text.push(character);
                }
                (None, _) => {
                    value.differs_in_shell |= follows_space || "$`'\";~".contains(character);
                    is_bare = true;
                    value.text.push(character);
                }
            }
        }
        if is_bare {
            value.text.truncate(value.text.trim_end().len());
        }
        value.has_open_quote = quote.is_some();
        value
    }
}

pub(crate) const HIDING_COMMENT: &str = "a comment ends with a backslash, so some versions of systemd ignore the next line. Remove the \
    backslash, and delete the next line if the member must not get it";

pub(crate) fn is_comment(line: &str) -> bool {
    line.trim_start().starts_with(['#', ';'])
}

/// Returns whether it depends on the version of systemd if the line after a comment counts.
pub(crate) fn may_hide(comment: &str, next: &str) -> bool {
    comment.ends_with('\\') && !is_comment(next) && !next.trim().is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_known_only_if_its_readers_agree() {
        for (text, of_systemd, is_same_in_shell) in [
            ("A=b \r\n", "b", true),
            ("A='b $c'", "b $c", true),
            (r#"A="b\"c\\d\$e""#, r#"b"c\d$e"#, true),
            ("A=\"b \\\nc\"", "b c", true),
            ("A=b\\\nc", "bc", true),
            (r#"A="b\c""#, "b\0c", true),
            (r"A='b\c'", "b\0c", true),
            ("A=b # c", "b # c", false),
            ("A='b' # c", "b# c", false),
            ("A=b'c'", "b'c'", false),
            ("A=$B", "$B", false),
            ("A=\"$B\"", "$B", false),
        ] {
            let file = EnvironmentFile::parse(text);
            assert_eq!(file.for_systemd()["A"], of_systemd, "{text}");
            assert_eq!(file.for_any_reader()["A"] == of_systemd, is_same_in_shell, "{text}");
        }
    }

    #[test]
    fn comment_that_may_hide_a_setting_is_unclear() {
        for (text, is_unclear) in [
            ("# a \\\nA=b", true),
            ("A='b\nB=c", true),
            ("# a \\\n# b\nA=b", false),
            ("# a \\\n\nA=b", false),
            ("# don't\nA=b", false),
        ] {
            assert_eq!(EnvironmentFile::parse(text).unclear().is_some(), is_unclear, "{text}");
        }
    }

    #[test]
    fn changed_variable_gets_the_form_of_the_members_name() {
        for (old, new) in [
            ("ETCD_NAME=a\nexport B=3", "ETCD_NAME=a\nexport B=3\nA=new\n"),
            ("export ETCD_NAME=a\n", "export ETCD_NAME=a\nexport A=new\n"),
            ("A='x'\r\n# A=y\n A=z\n", "A=new\r\n# A=y\n A=new\n"),
            ("ETCD_NAME=a\nexport A=x\n", "ETCD_NAME=a\nexport A=new\nA=new\n"),
        ] {
            let mut file = EnvironmentFile::parse(old);
            file.set("A", "new");
            assert_eq!(file.text(), new);
        }
    }
}
