//! `get`, `put` and `compaction`. `del` and `txn` also use the functions here that turn arguments into requests.

use std::time::Duration;

use bytes::Bytes;
use cmdline::{Flags, refuse_surplus};
use etcdutl::progress::during;
use gotext::strconv;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use rpc::errors::Error as Etcd;

use super::{Outcome, run, show, text};
use crate::command_line::Invocation;
use crate::output::{Answer, Format, key_table};
use crate::terminal;
use crate::{Exit, Failure};

/// A NUL byte: the lowest key, and as a range end, "no end".
const NUL: Bytes = Bytes::from_static(&[0]);

pub(crate) fn get(invocation: &Invocation<'_>) -> Outcome {
    let flags = &invocation.flags;
    let request = range_request(flags, &invocation.arguments)?;
    refuse_surplus(&invocation.arguments, 2)?;
    let (count_only, value_only) = (flags.bool("count-only"), flags.bool("print-value-only"));
    run(invocation, async |globals| {
        let client = globals.client().await?;
        let response = match flags.bool("stream") {
            true => client.range_stream(request).await,
            false => client.range(request).await,
        }
        .map_err(Failure::error)?;
        let mut style = globals.style;
        if count_only && style.format != Format::Fields {
            return Err(Failure::arguments("--count-only is only for `--write-out=fields`"));
        }
        if value_only && style.format != Format::Simple {
            return Err(Failure::arguments("print-value-only is only for `--write-out=simple`"));
        }
        if style.format == Format::Table {
            terminal::out(key_table::render(&response, !flags.bool("keys-only")).as_bytes());
            return Ok(());
        }
        style.value_only = value_only;
        show(Answer::Get(&response), style)
    })
}

pub(crate) fn put(invocation: &Invocation<'_>) -> Outcome {
    let request = put_request(&invocation.flags, &invocation.arguments, terminal::read_rest)?;
    refuse_surplus(&invocation.arguments, 2)?;
    run(invocation, async |globals| {
        let response = globals.client().await?.put_with(request).await.map_err(Failure::error)?;
        show(Answer::Put(&response), globals.style)
    })
}

pub(crate) fn compaction(invocation: &Invocation<'_>) -> Outcome {
    if invocation.flags.bool("current") {
        return compact_to_current(invocation);
    }
    let argument = invocation.only_argument("compaction command needs 1 argument")?;
    let revision = strconv::parse_int(&text(argument), 10).map_err(Failure::error)?;
    let request = CompactionRequest { revision, physical: invocation.flags.bool("physical") };
    run(invocation, async |globals| {
        let client = globals.client().await?;
        during("Compacting", client.compact(request)).await.map_err(Failure::error)?;
        terminal::out_line(&format!("compacted revision {revision}"));
        Ok(())
    })
}

/// `compaction --current`. A linearizable read gives the revision: it includes every acknowledged deletion, and works during a
/// NOSPACE alarm.
fn compact_to_current(invocation: &Invocation<'_>) -> Outcome {
    if !invocation.arguments.is_empty() {
        return Err(Failure::arguments("give either a revision or --current"));
    }
    let physical = invocation.flags.bool("physical");
    run(invocation, async |globals| {
        let client = globals.quiet_client().await?;
        let read = RangeRequest { key: NUL, count_only: true, ..RangeRequest::default() };
        let response = client.range(read).await.map_err(|error| Failure::error(error.message()))?;
        let revision = response.header.unwrap_or_default().revision;
        match during("Compacting", client.compact(CompactionRequest { revision, physical })).await {
            Ok(_) => terminal::out_line(&format!("compacted revision {revision}")),
            Err(error) if error.etcd() == Some(Etcd::Compacted) => {
                terminal::out_line(&format!("compacted revision {revision} already"));
            }
            Err(error) => return Err(Failure::error(error.message())),
        }
        Ok(())
    })
}

/// The request of `get` with these arguments.
pub(super) fn range_request(flags: &Flags, arguments: &[Vec<u8>]) -> Result<RangeRequest, Failure> {
    let Some(key) = arguments.first() else {
        return Err(Failure::arguments(
            "get command needs one argument as key and an optional argument as range_end",
        ));
    };
    check_one_range(flags)?;
    if flags.bool("keys-only") && flags.bool("count-only") {
        return Err(Failure::arguments(
            "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
        ));
    }
    let serializable = is_serializable(flags)?;
    let (key, range_end) = range(flags, key, arguments.get(1))?;
    let (sort_order, sort_target) = sorting(flags)?;
    let (min_create_revision, max_create_revision) = revision_bounds(flags, "create", "Create")?;
    let (min_mod_revision, max_mod_revision) = revision_bounds(flags, "mod", "Mod")?;
    Ok(RangeRequest {
        key,
        range_end,
        limit: flags.int("limit"),
        revision: flags.int("rev").max(0),
        sort_order: sort_order.into(),
        sort_target: sort_target.into(),
        serializable,
        keys_only: flags.bool("keys-only"),
        count_only: flags.bool("count-only"),
        min_mod_revision,
        max_mod_revision,
        min_create_revision,
        max_create_revision,
    })
}

/// Whether `--consistency` allows answers from the state of a single member.
pub(super) fn is_serializable(flags: &Flags) -> Result<bool, Failure> {
    match flags.text("consistency").as_str() {
        "s" => Ok(true),
        "l" => Ok(false),
        other => {
            let text = format!("unknown consistency flag {}", strconv::quote(other.as_bytes()));
            Err(Failure::new(Exit::BadFeature, text))
        }
    }
}

/// The values of `--min-{name}-rev` and `--max-{name}-rev`. `shown` is the revision's name in etcd's error.
fn revision_bounds(flags: &Flags, name: &str, shown: &str) -> Result<(i64, i64), Failure> {
    let bound = |end: &str| flags.int(&format!("{end}-{name}-rev")).max(0);
    let (min, max) = (bound("min"), bound("max"));
    if max > 0 && min > max {
        let text = format!("getMin{shown}Rev(={min}) > getMax{shown}Rev(={max})");
        return Err(Failure::new(Exit::BadFeature, text));
    }
    Ok((min, max))
}

/// The request of `put`; `input` reads a value that is not among the arguments.
pub(super) fn put_request(
    flags: &Flags,
    arguments: &[Vec<u8>],
    input: impl FnOnce() -> Option<Vec<u8>>,
) -> Result<PutRequest, Failure> {
    let missing =
        || Failure::arguments("put command needs 1 argument and input from stdin or 2 arguments");
    let ignore_value = flags.bool("ignore-value");
    let key = arguments.first().ok_or_else(missing)?;
    if ignore_value && arguments.len() > 1 {
        return Err(Failure::arguments(
            "put command needs only 1 argument when 'ignore-value' is set",
        ));
    }
    let value = match arguments.get(1) {
        Some(value) => value.clone(),
        None if ignore_value => Vec::new(),
        None => input().ok_or_else(missing)?,
    };
    let lease = strconv::parse_int(&flags.text("lease"), 16).map_err(|error| {
        Failure::arguments(format!("bad lease ID ({error}), expecting ID in Hex"))
    })?;
    Ok(PutRequest {
        key: Bytes::copy_from_slice(key),
        value: Bytes::from(value),
        lease,
        prev_kv: flags.bool("prev-kv"),
        ignore_value,
        ignore_lease: flags.bool("ignore-lease"),
    })
}

/// The request of `del`.
pub(super) fn delete_request(
    flags: &Flags,
    arguments: &[Vec<u8>],
) -> Result<DeleteRangeRequest, Failure> {
    let (key, end) = match arguments {
        [key] => (key, None),
        [key, end] => (key, Some(end)),
        _ => {
            let text =
                "del command needs one argument as key and an optional argument as range_end";
            return Err(Failure::arguments(text));
        }
    };
    check_one_range(flags)?;
    let (key, range_end) = range(flags, key, end)?;
    if end.is_some() && !flags.bool("range") {
        warn_of_range(&key, &range_end);
    }
    Ok(DeleteRangeRequest { key, range_end, prev_kv: flags.bool("prev-kv") })
}

/// Warns that `del a b` deletes a range, not two keys. From 3.6 on, it gives the user time to interrupt.
fn warn_of_range(key: &[u8], end: &[u8]) {
    const DELAY: Duration = Duration::from_secs(2);
    if !etcdutl::version::of_archive().delays_range_deletion() {
        terminal::error_line(
            "In etcd v3.6, the operation will be suspended for a few seconds to provide the user time to verify range.",
        );
        return;
    }
    terminal::error_line(&format!(
        "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next {} seconds to cancel. \
         You can provide `--range` flag to avoid the delay.",
        strconv::quote(key),
        strconv::quote(end),
        DELAY.as_secs()
    ));
    std::thread::sleep(DELAY);
}

fn check_one_range(flags: &Flags) -> Result<(), Failure> {
    if flags.bool("prefix") && flags.bool("from-key") {
        return Err(Failure::arguments(
            "`--prefix` and `--from-key` cannot be set at the same time, choose one",
        ));
    }
    Ok(())
}

/// Key and range end, from the arguments and from `--prefix` or `--from-key`.
fn range(flags: &Flags, key: &[u8], end: Option<&Vec<u8>>) -> Result<(Bytes, Bytes), Failure> {
    let (prefix, from_key) = (flags.bool("prefix"), flags.bool("from-key"));
    let key = Bytes::copy_from_slice(key);
    if let Some(end) = end {
        if prefix || from_key {
            return Err(Failure::arguments(
                "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
            ));
        }
        return Ok((key, Bytes::copy_from_slice(end)));
    }
    if prefix {
        return Ok(client::range_of_prefix(key));
    }
    if from_key {
        return Ok((if key.is_empty() { NUL } else { key }, NUL));
    }
    Ok((key, Bytes::new()))
}

fn sorting(flags: &Flags) -> Result<(SortOrder, SortTarget), Failure> {
    let (order, target) = (flags.text("order"), flags.text("sort-by"));
    let order = match order.to_uppercase().as_str() {
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        "" => SortOrder::None,
        _ => return Err(Failure::new(Exit::BadFeature, format!("bad sort order {order}"))),
    };
    let target = match target.to_uppercase().as_str() {
        "CREATE" => SortTarget::Create,
        "KEY" | "" => SortTarget::Key,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(Failure::new(Exit::BadFeature, format!("bad sort target {target}"))),
    };
    // This is the server's own order. If no order is requested, it need not sort, and so need not read the whole range when
    // there is a limit.
    let order = if (order, target) == (SortOrder::Ascend, SortTarget::Key) {
        SortOrder::None
    } else {
        order
    };
    Ok((order, target))
}
