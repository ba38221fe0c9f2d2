//! Active alarms, and the requests that they forbid.
//!
//! The bucket `alarm` stores the alarms themselves as keys. NOSPACE forbids requests that need space, CORRUPT nearly all
//! requests. If both are active, CORRUPT decides.
//!
//! The restriction depends only on the stored alarms, as in etcd 3.6. In 3.5 it depends on the last alarm raised or cleared,
//! and after a restart on the stored alarms. So while alarms of both kinds are active, 3.5 members can disagree, depending
//! on which of them were restarted. No behaviour can match all of them, so the rule of 3.6 is used in every version.
//!
//! Upstream: `server/etcdserver/api/v3alarm/alarms.go`, `server/etcdserver/apply.go` (3.5.30, 3.6.14).

use std::borrow::Cow;
use std::collections::BTreeSet;

use backend::schema::alarm;
use backend::{View, Writer};
use proto::etcdserverpb::{AlarmMember, AlarmType};

use crate::RequestError;

/// The requests that the active alarms forbid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Restriction {
    /// Nothing.
    #[default]
    None,
    /// Requests that take space.
    NoSpace,
    /// All requests that read or write keys and leases through the log.
    Corrupt,
}

impl Restriction {
    /// Checks a request for keys or leases that needs `cost_bytes` of space.
    ///
    /// # Errors
    /// Returns the error of the alarm that forbids the request.
    pub fn check(self, cost_bytes: u64) -> Result<(), RequestError> {
        match self {
            Self::Corrupt => Err(RequestError::Corrupt),
            Self::NoSpace if cost_bytes > 0 => Err(RequestError::NoSpace),
            Self::NoSpace | Self::None => Ok(()),
        }
    }
}

/// Returns the name of an alarm kind, or its number if no etcd version defines it.
#[must_use]
pub fn alarm_name(kind: i32) -> Cow<'static, str> {
    match AlarmType::try_from(kind) {
        Ok(kind) => Cow::Borrowed(kind.as_str_name()),
        Err(_) => Cow::Owned(kind.to_string()),
    }
}

/// The active alarms.
#[derive(Clone, Debug, Default)]
pub struct Alarms {
    /// Kind and member id, in the order of listing. Kinds are numbers, since unknown ones are stored too.
    standing: BTreeSet<(i32, u64)>,
}

impl Alarms {
    /// Reads the stored alarms.
    pub(crate) fn load(view: &View) -> Result<Self, backend::Error> {
        let standing =
            alarm::all(view)?.into_iter().map(|alarm| (alarm.alarm, alarm.member_id)).collect();
        Ok(Self { standing })
    }

    /// Returns the current restriction.
    #[must_use]
    pub fn restriction(&self) -> Restriction {
        if self.standing.is_empty() {
            Restriction::None
        } else if self.stands(AlarmType::Corrupt) {
            Restriction::Corrupt
        } else if self.stands(AlarmType::Nospace) {
            Restriction::NoSpace
        } else {
            // Kinds that no etcd version defines.
            Restriction::None
        }
    }

    /// Whether an alarm of this kind is active, for any member.
    #[must_use]
    pub fn stands(&self, kind: AlarmType) -> bool {
        self.of_kind(kind.into()).next().is_some()
    }

    /// Lists the alarms of a kind, or all alarms for [`AlarmType::None`].
    pub fn list(&self, kind: i32) -> Vec<AlarmMember> {
        let to_message = |&(alarm, member_id): &(i32, u64)| AlarmMember { member_id, alarm };
        if kind == i32::from(AlarmType::None) {
            self.standing.iter().map(to_message).collect()
        } else {
            self.of_kind(kind).map(to_message).collect()
        }
    }

    /// Raises an alarm and returns it. Does nothing if it is already active.
    pub(crate) fn activate(&mut self, writer: &mut Writer, alarm: AlarmMember) -> AlarmMember {
        if self.standing.insert((alarm.alarm, alarm.member_id)) {
            alarm::put(writer, &alarm);
        }
        alarm
    }

    /// Clears an alarm and returns it, if it was active.
    pub(crate) fn deactivate(
        &mut self,
        writer: &mut Writer,
        alarm: AlarmMember,
    ) -> Option<AlarmMember> {
        if !self.standing.remove(&(alarm.alarm, alarm.member_id)) {
            return None;
        }
        alarm::delete(writer, &alarm);
        Some(alarm)
    }

    fn of_kind(&self, kind: i32) -> impl Iterator<Item = &(i32, u64)> {
        self.standing.range((kind, 0)..=(kind, u64::MAX))
    }
}
