//! The output of `member shrink` and `member replace`: a line or a JSON object per event on standard output, and the reasons for
//! waiting on standard error.

use automation::reconfigure::{Change, Identity, Member, View};
use ids::MemberId;
use serde_json::{Map, Value, json};

use super::{environment_text, variables_of_new_member};
use crate::terminal;

pub(super) struct Report {
    is_json: bool,
    is_dry_run: bool,
    /// Why the command waits. It is printed only when it changes.
    reason: String,
}

impl Report {
    pub(super) fn new(is_json: bool, is_dry_run: bool) -> Self {
        Self { is_json, is_dry_run, reason: "no endpoint has responded".to_owned() }
    }

    pub(super) fn reason(&self) -> &str {
        &self.reason
    }

    pub(super) fn waiting(&mut self, reason: String) {
        if reason != self.reason {
            terminal::error_line(&format!("Waiting: {reason}"));
            self.reason = reason;
        }
    }

    /// Reports a change. `id` is that of an added member, which a dry run does not know.
    pub(super) fn changed(&self, change: &Change, id: Option<u64>) {
        let (event, done, planned, member) = match change {
            Change::MoveLeader(to) => {
                ("move-leader", "Moved leadership to", "move leadership to", to.clone())
            }
            Change::Remove(member) => ("remove", "Removed", "remove", member.clone()),
            Change::Promote(member) => ("promote", "Promoted", "promote", member.clone()),
            &Change::Disarm(id) => {
                let verb = if self.is_dry_run { "Would clear" } else { "Cleared" };
                let member = member_json(&Member { id, ..Member::default() });
                let text = format!("{verb} the alarms of the removed member {}", MemberId(id));
                return self.print(&text, json!({ "event": "disarm", "member": member }));
            }
            Change::AddLearner(new) => {
                let peer_urls = new.peer_urls.iter().map(ToString::to_string).collect();
                let (id, name) = (id.unwrap_or(0), new.name.clone());
                let member = Member { id, name, peer_urls, is_learner: true, ..Member::default() };
                ("add", "Added", "add", member)
            }
        };
        let kind = if member.is_learner { "learner" } else { "member" };
        let shown = if member.id == 0 { member.name.clone() } else { member.to_string() };
        let text = match self.is_dry_run {
            true => format!("Would {planned} {kind} {shown}"),
            false => format!("{done} {kind} {shown}"),
        };
        self.print(&text, json!({ "event": event, "member": member_json(&member) }));
    }

    /// Tells the user how to start the new member.
    pub(super) fn start(&self, view: &View, member: &Member, new: &Identity) {
        let members = view.members.iter().map(|other| {
            let name = if other.id == member.id { &new.name } else { &other.name };
            (name.as_str(), other.peer_urls.as_slice())
        });
        let variables = variables_of_new_member(&new.name, &member.peer_urls.join(","), members);
        let text = format!(
            "Start {} with an empty data directory and these settings:\n\n{}",
            new.name,
            environment_text(&variables)
        );
        let environment: Map<String, Value> =
            variables.into_iter().map(|(name, value)| (name.to_owned(), value.into())).collect();
        let member = member_json(member);
        self.print(
            &text,
            json!({ "event": "start", "member": member, "environment": environment }),
        );
    }

    pub(super) fn skipped(&self) {
        let text = "Nothing to remove: all members of --previous are in --keep";
        self.print(text, json!({ "event": "skip" }));
    }

    pub(super) fn done(&self, view: &View) {
        if !view.has_quorum {
            terminal::error_line("Warning: the cluster has no quorum");
        }
        let members: Vec<String> = view.members.iter().map(ToString::to_string).collect();
        let text = format!("Done. The members are {}", members.join(", "));
        let members: Vec<Value> = view.members.iter().map(member_json).collect();
        self.print(&text, json!({ "event": "done", "members": members }));
    }

    fn print(&self, text: &str, mut event: Value) {
        if !self.is_json {
            return terminal::out_line(text);
        }
        if self.is_dry_run {
            event["dryRun"] = true.into();
        }
        terminal::out_line(&event.to_string());
    }
}

/// The ID is hexadecimal, as other commands take it. Many JSON parsers would round a 64-bit number.
fn member_json(member: &Member) -> Value {
    json!({
        "ID": (member.id != 0).then(|| MemberId(member.id).to_string()),
        "name": member.name,
        "peerURLs": member.peer_urls,
        "isLearner": member.is_learner,
    })
}
