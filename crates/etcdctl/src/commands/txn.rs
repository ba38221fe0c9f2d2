//! `txn`: reads comparisons and requests line by line, and runs them as one transaction.
//!
//! ```text
//!   compare  := target "(" quoted-key ")" SP op SP quoted-value
//!   target   := ver|version|c|create|m|mod|val|value|lease
//!   op       := = | != | > | <
//!   request  := (get|put|del) arguments with the same flags as the commands
//!   word     := "go-quoted" | 'literal' | bare
//! ```
//!
//! Three blocks, each ended by an empty line. The end of a file also ends its requests, but a person who ends the input early
//! gives up. Any other text is an error, and nothing is sent.
//!
//! Upstream: etcdctl/ctlv3/command/txn_command.go and util.go (3.5). Differs: an unknown operator is an error and comparisons of
//! leases work, where etcdctl 3.5 crashes; a literal keeps all of its characters; a file need not end with an empty line; etcdctl drops other text.

use std::io::BufRead;

use bytes::Bytes;
use cmdline::Flag;
use gotext::strconv;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, RequestOp, TxnRequest};

use super::{Outcome, kv, run, show, text};
use crate::command_line::{Invocation, parse_line};
use crate::lines::Lines;
use crate::output::Answer;
use crate::spec;
use crate::terminal;
use crate::{Exit, Failure};

pub(crate) fn txn(invocation: &Invocation<'_>) -> Outcome {
    if !invocation.arguments.is_empty() {
        return Err(Failure::arguments("txn command does not accept argument"));
    }
    let interactive = invocation.flags.bool("interactive");
    let prompt = |text: &str| {
        if interactive {
            terminal::out_line(text);
        }
    };
    let is_file = !interactive && !terminal::input_is_typed();
    let request = read_request(&mut Lines::new(&mut *terminal::input()), is_file, prompt)?;
    run(invocation, async |globals| {
        let client = globals.client().await?;
        // Not earlier: the next line may be the password of `--user`.
        if terminal::has_more_text().map_err(invalid)? {
            return Err(invalid("text follows the third empty line, which ends the transaction"));
        }
        let response = client.txn(request).await.map_err(Failure::error)?;
        show(Answer::Txn(&response), globals.style)
    })
}

/// Reads the three blocks.
fn read_request(
    input: &mut Lines<impl BufRead>,
    is_file: bool,
    prompt: impl Fn(&str),
) -> Result<TxnRequest, Failure> {
    prompt("compares:");
    let compare = block(input, parse_compare, |_| false)?;
    prompt("success requests (get, put, del):");
    // Without a single request, the file was probably cut off.
    let success = block(input, parse_request, |requests| is_file && !requests.is_empty())?;
    prompt("failure requests (get, put, del):");
    let failure = block(input, parse_request, |_| is_file)?;
    Ok(TxnRequest { compare, success, failure })
}

/// Reads lines up to an empty one. `parse` gets each line with its number. `may_end` decides whether the end of the input ends the block too.
fn block<T>(
    input: &mut Lines<impl BufRead>,
    parse: impl Fn(&[u8], usize) -> Result<T, Failure>,
    may_end: impl Fn(&[T]) -> bool,
) -> Result<Vec<T>, Failure> {
    let mut parsed = Vec::new();
    while let Some(line) = input.next().map_err(invalid)? {
        let line = line.trim_ascii();
        if line.is_empty() {
            return Ok(parsed);
        }
        parsed.push(parse(line, input.number())?);
    }
    if may_end(&parsed) { Ok(parsed) } else { Err(invalid("EOF")) }
}

/// Parses one comparison.
fn parse_compare(line: &[u8], line_number: usize) -> Result<Compare, Failure> {
    let shown = text(line);
    let Some(paren) = line.iter().position(|byte| *byte == b'(') else {
        return Err(invalid(format!("malformed comparison: {shown}")));
    };
    let (target, rest) = line.split_at(paren);
    let target = text(target);
    let parts = Parts::scan(rest.get(1..).unwrap_or_default());
    let Parts { key, operator, value: Some(value), has_rest } = &parts else {
        let (key, operator) = (strconv::quote(&parts.key), text(&parts.operator));
        return Err(invalid(format!(
            "malformed comparison: {shown}; got {target}({key}) {operator} \"\""
        )));
    };
    let number = |radix| {
        strconv::parse_int(&text(value), radix)
            .map_err(|_| invalid(format!("invalid txn compare request: {shown}")))
    };
    let (target, target_union) = match target.as_str() {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number(10)?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number(10)?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number(10)?)),
        "val" | "value" => {
            (CompareTarget::Value, TargetUnion::Value(Bytes::copy_from_slice(value)))
        }
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(number(16)?)),
        _ => {
            return Err(invalid(format!(
                "malformed comparison: {shown} (unknown target {target})"
            )));
        }
    };
    let result = match operator.as_slice() {
        b"=" => CompareResult::Equal,
        b"!=" => CompareResult::NotEqual,
        b">" => CompareResult::Greater,
        b"<" => CompareResult::Less,
        other => {
            let operator = text(other);
            return Err(invalid(format!(
                "malformed comparison: {shown} (unknown operator {operator})"
            )));
        }
    };
    if *has_rest {
        let problem = "text follows the comparison: write each comparison on its own line";
        return Err(invalid_line(line_number, problem));
    }
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: Bytes::copy_from_slice(key),
        range_end: Bytes::new(),
        target_union: Some(target_union),
    })
}

/// The parts of `"key") op "value"`, as far as the line could be parsed.
#[derive(Default)]
struct Parts {
    key: Vec<u8>,
    operator: Vec<u8>,
    value: Option<Vec<u8>>,
    /// Whether text follows the value.
    has_rest: bool,
}

impl Parts {
    fn scan(line: &[u8]) -> Self {
        let mut parts = Self::default();
        let Some((key, rest)) = strconv::unquote_prefix(line.trim_ascii_start()) else {
            return parts;
        };
        parts.key = key;
        let Some(rest) = rest.strip_prefix(b")") else { return parts };
        if !rest.first().is_some_and(u8::is_ascii_whitespace) {
            return parts;
        }
        let rest = rest.trim_ascii_start();
        let end = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len());
        let (operator, rest) = rest.split_at_checked(end).unwrap_or((rest, b""));
        parts.operator = operator.to_vec();
        if let Some((value, rest)) = strconv::unquote_prefix(rest.trim_ascii_start()) {
            parts.value = Some(value);
            parts.has_rest = !rest.trim_ascii().is_empty();
        }
        parts
    }
}

/// Parses one request. A `put` needs its value on the same line: the rest of standard input belongs to the transaction.
fn parse_request(line: &[u8], line_number: usize) -> Result<RequestOp, Failure> {
    let shown = text(line);
    let words = argify(line, line_number)?;
    let [command, arguments @ ..] = words.as_slice() else {
        return Err(invalid(format!("invalid txn compare request: {shown}")));
    };
    if arguments.is_empty() {
        return Err(invalid(format!("invalid txn compare request: {shown}")));
    }
    let wrong = || invalid(format!("invalid txn request: {shown}"));
    let (name, flags) = match find_request(&text(command)) {
        Some(known) => known,
        None => return Err(wrong()),
    };
    let (flags, arguments) = parse_line(flags, arguments).map_err(|_| wrong())?;
    if flags.bool("help") {
        return Err(wrong());
    }
    let request = match name {
        "get" => Request::RequestRange(kv::range_request(&flags, &arguments)?),
        "put" => Request::RequestPut(kv::put_request(&flags, &arguments, || None)?),
        _ => Request::RequestDeleteRange(kv::delete_request(&flags, &arguments)?),
    };
    cmdline::refuse_surplus(&arguments, 2)
        .map_err(|failure| invalid_line(line_number, &failure.text.unwrap_or_default()))?;
    Ok(RequestOp { request: Some(request) })
}

/// Finds a request by its name. As for commands, a prefix is enough; no two of these begin alike.
fn find_request(word: &str) -> Option<(&'static str, &'static [Flag])> {
    let known = [("get", spec::GET), ("put", spec::PUT), ("del", spec::DEL)];
    known.into_iter().find(|(name, _)| !word.is_empty() && name.starts_with(word))
}

/// Splits a line into words: `"..."` with Go's escapes, `'...'` as it is, and the rest at white space.
pub(super) fn argify(line: &[u8], line_number: usize) -> Result<Vec<Vec<u8>>, Failure> {
    let open_quote = || invalid_line(line_number, "a quote is not closed");
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while let Some(first) = rest.first() {
        let (word, tail) = match first {
            b'"' => match end_of_quotes(rest) {
                Some(_) => {
                    strconv::unquote_prefix(rest).ok_or_else(|| invalid("invalid syntax"))?
                }
                None => return Err(open_quote()),
            },
            b'\'' => match rest.iter().skip(1).position(|byte| *byte == b'\'') {
                Some(length) => {
                    let literal = rest.get(1..=length).unwrap_or_default().to_vec();
                    (literal, rest.get(length + 2..).unwrap_or_default())
                }
                None => return Err(open_quote()),
            },
            _ => {
                let end = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len());
                let (word, tail) = rest.split_at_checked(end).unwrap_or((rest, b""));
                (word.to_vec(), tail)
            }
        };
        words.push(word);
        rest = tail.trim_ascii_start();
    }
    Ok(words)
}

/// Finds the closing quote of a double-quoted word.
fn end_of_quotes(text: &[u8]) -> Option<usize> {
    let mut escaped = false;
    text.iter().skip(1).position(|byte| {
        let closes = !escaped && *byte == b'"';
        escaped = !escaped && *byte == b'\\';
        closes
    })
}

fn invalid(text: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::InvalidInput, text)
}

/// Names the line by its number, because its text may be secret.
fn invalid_line(number: usize, problem: &str) -> Failure {
    invalid(format!("line {number}: {problem}"))
}

#[cfg(test)]
mod tests;
