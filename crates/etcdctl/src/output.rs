//! The output of commands: each answer in each of etcd's five formats.
//!
//! A format may not support an [`Answer`]; as in etcd, that error comes only after the call was made. Rendering prints nothing
//! but returns the bytes, and the golden tests compare them with the output of the real etcdctl for the same messages.
//!
//! | module | format | shape |
//! | --- | --- | --- |
//! | [`simple`] | `simple` | for people, one fact per line |
//! | [`fields`] | `fields` | `"Name" : value`, one per line |
//! | [`json`] | `json` | one line, Go's encoding of the protobuf structs |
//! | [`table`] | `table` | rows between vertical bars, lists of members and endpoints only |
//! | [`protobuf`] | `protobuf` | the message's bytes |
//!
//! Upstream: etcdctl/ctlv3/command/printer*.go (3.5 to 3.7).

pub mod auth;
pub mod fields;
pub mod json;
mod json_hex;
pub(crate) mod json_writer;
pub(crate) mod key_table;
pub mod protobuf;
pub(crate) mod shown;
pub mod simple;
pub mod table;

use proto::etcdserverpb as pb;
use proto::etcdserverpb::downgrade_request::DowngradeAction;

use crate::{Exit, Failure};

/// An output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// For people.
    Simple,
    /// `"Name" : value` lines.
    Fields,
    /// Go's JSON.
    Json,
    /// Tables.
    Table,
    /// Raw messages.
    Protobuf,
}

impl Format {
    /// Reads the value of `--write-out`.
    pub fn parse(text: &str) -> Result<Self, Failure> {
        match text {
            "simple" => Ok(Self::Simple),
            "fields" => Ok(Self::Fields),
            "json" => Ok(Self::Json),
            "table" => Ok(Self::Table),
            "protobuf" => Ok(Self::Protobuf),
            _ => Err(Failure::new(Exit::BadFeature, "unsupported output format")),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Simple => "simple",
            Self::Fields => "fields",
            Self::Json => "json",
            Self::Table => "table",
            Self::Protobuf => "protobuf",
        }
    }
}

/// An output format, with the flags that change it.
#[derive(Clone, Copy, Debug)]
pub struct Style {
    /// The format.
    pub format: Format,
    /// `--hex`.
    pub hex: bool,
    /// `get --print-value-only`.
    pub value_only: bool,
}

/// The result of `endpoint health` for an endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// The endpoint as it was given.
    pub endpoint: String,
    /// Whether it is healthy.
    pub is_healthy: bool,
    /// How long the check took, in Go's form.
    pub took: String,
    /// Why it is unhealthy; empty if it is healthy.
    pub error: String,
}

/// An answer to print, by command.
#[derive(Clone, Copy, Debug)]
pub enum Answer<'a> {
    /// `put`
    Put(&'a pb::PutResponse),
    /// `get`
    Get(&'a pb::RangeResponse),
    /// `del`
    Del(&'a pb::DeleteRangeResponse),
    /// `txn`
    Txn(&'a pb::TxnResponse),
    /// A response of `watch`.
    Watch(&'a pb::WatchResponse),
    /// `lease grant`
    LeaseGrant(&'a pb::LeaseGrantResponse),
    /// `lease revoke`
    LeaseRevoke {
        /// The lease.
        id: i64,
        /// The server's answer, which does not contain the lease's ID.
        response: &'a pb::LeaseRevokeResponse,
    },
    /// A renewal of `lease keep-alive`.
    LeaseKeepAlive(&'a pb::LeaseKeepAliveResponse),
    /// `lease timetolive`
    LeaseTimeToLive {
        /// The answer.
        response: &'a pb::LeaseTimeToLiveResponse,
        /// Whether to show the lease's keys.
        keys: bool,
    },
    /// `lease list`
    LeaseList(&'a pb::LeaseLeasesResponse),
    /// `member list`
    MemberList(&'a pb::MemberListResponse),
    /// `member add`
    MemberAdd(&'a pb::MemberAddResponse),
    /// `member remove`
    MemberRemove {
        /// The member.
        id: u64,
        /// The answer.
        response: &'a pb::MemberRemoveResponse,
    },
    /// `member update`
    MemberUpdate {
        /// The member.
        id: u64,
        /// The answer.
        response: &'a pb::MemberUpdateResponse,
    },
    /// `member promote`
    MemberPromote {
        /// The member.
        id: u64,
        /// The answer.
        response: &'a pb::MemberPromoteResponse,
    },
    /// `endpoint health`
    EndpointHealth(&'a [Health]),
    /// `endpoint status`
    EndpointStatus(&'a [(String, pb::StatusResponse)]),
    /// `endpoint hashkv`
    EndpointHashKv(&'a [(String, pb::HashKvResponse)]),
    /// `alarm list`, `alarm disarm`
    Alarm(&'a pb::AlarmResponse),
    /// `downgrade`
    Downgrade {
        /// The subcommand.
        action: DowngradeAction,
        /// The answer.
        response: &'a pb::DowngradeResponse,
    },
    /// `move-leader`
    MoveLeader {
        /// The old leader.
        from: u64,
        /// The new leader.
        to: u64,
        /// The answer.
        response: &'a pb::MoveLeaderResponse,
    },
}

/// The output for each of the standard streams.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rendered {
    /// For standard output.
    pub out: Vec<u8>,
    /// For standard error: only unhealthy endpoints in the simple format.
    pub err: Vec<u8>,
}

impl From<String> for Rendered {
    fn from(text: String) -> Self {
        Self { out: text.into_bytes(), err: Vec::new() }
    }
}

impl From<Vec<u8>> for Rendered {
    fn from(out: Vec<u8>) -> Self {
        Self { out, err: Vec::new() }
    }
}

/// Renders an answer.
pub fn render(answer: Answer<'_>, style: Style) -> Result<Rendered, Failure> {
    let rendered = match style.format {
        Format::Simple => Some(simple::render(answer, style.hex, style.value_only)),
        Format::Fields => fields::render(answer, style.hex).map(Rendered::from),
        Format::Json => Some(Rendered::from(json::render(answer, style.hex))),
        Format::Table => table::render(answer).map(Rendered::from),
        Format::Protobuf => {
            if let Answer::LeaseRevoke { response, .. } = answer {
                return Err(protobuf::revoke_failure(response));
            }
            protobuf::render(answer).map(Rendered::from)
        }
    };
    rendered.ok_or_else(|| {
        Failure::new(
            Exit::BadFeature,
            format!("{} not supported as output format", style.format.name()),
        )
    })
}

/// The name of an event's type. Unknown types are shown as numbers.
pub(crate) fn event_type(event: &proto::mvccpb::Event) -> String {
    match proto::mvccpb::event::EventType::try_from(event.r#type) {
        Ok(kind) => kind.as_str_name().to_owned(),
        Err(_) => event.r#type.to_string(),
    }
}

/// The name of an alarm. Unknown types are shown as numbers.
pub(crate) fn alarm_type(alarm: i32) -> String {
    match pb::AlarmType::try_from(alarm) {
        Ok(kind) => kind.as_str_name().to_owned(),
        Err(_) => alarm.to_string(),
    }
}

/// The header, or one with zeros if it is missing. Real servers always send one.
pub(crate) fn header(header: Option<&pb::ResponseHeader>) -> pb::ResponseHeader {
    header.copied().unwrap_or_default()
}
