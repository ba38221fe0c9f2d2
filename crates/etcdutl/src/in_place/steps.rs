//! Turns the [`Step`]s of a plan or a refusal into commands for the member's installation.

use automation::recovery::{Refusal, Step};
use cmdline::Failure;
use gotext::shell_quote;
use ids::MemberId;
use launch::Installed;

use super::member::peer_urls;

/// Returns the command or the setting for a step on this machine, unless the installation does not need it.
pub(super) fn command(installed: &Installed, step: &Step) -> Option<String> {
    let name = shell_quote(&installed.config.name);
    Some(match step {
        Step::Stop => installed.stop_command(),
        Step::Start => installed.start_command(),
        Step::Recover => "etcdutl recover --in-place".to_owned(),
        Step::Reset(peer) => format!("etcdutl reset --peer {}", shell_quote(peer)),
        Step::Set(flag, value) => installed.setting(flag, value),
        Step::ReloadSettings => installed.reload_command()?.to_owned(),
        Step::RemoveMember(id) => format!("etcdctl member remove {}", MemberId(*id)),
        Step::AddLearner => {
            let urls = shell_quote(&peer_urls(&installed.config).join(","));
            format!("etcdctl member add {name} --learner --peer-urls {urls}")
        }
        Step::Promote => format!("etcdctl member promote {name}"),
    })
}

/// Returns the lines for steps on this machine. Each begins with a line break.
pub(super) fn lines(installed: &Installed, steps: &[Step]) -> String {
    let mut text = String::new();
    let mut is_setting = false;
    for step in steps {
        let Some(command) = command(installed, step) else { continue };
        match (std::mem::replace(&mut is_setting, matches!(step, Step::Set(..))), is_setting) {
            (false, true) => text += &format!("\nIn {}, set:", installed.settings_file.display()),
            (true, false) => text += "\nThen run:",
            (true, true) | (false, false) => {}
        }
        text += &format!("\n  {command}");
    }
    text
}

/// Like [`lines`], for another machine with the same kind of installation. The start there depends on the step before it.
pub(super) fn lines_elsewhere(installed: &Installed, steps: &[Step]) -> String {
    let mut text = String::new();
    for step in steps {
        if *step == Step::Start {
            let start = installed.start_after_stop_command();
            // An instruction is in parentheses, and is no command.
            text += if start.starts_with('(') { "\n  " } else { " && " };
            text += &start;
        } else {
            text += &lines(installed, std::slice::from_ref(step));
        }
    }
    text
}

pub(super) fn refused(installed: &Installed, refusal: &Refusal) -> Failure {
    let steps = lines(installed, &refusal.steps());
    Failure::error(format!("nothing was changed, because {refusal}{steps}"))
}
