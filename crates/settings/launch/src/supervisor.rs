//! The commands with which an operator stops and starts the member of a unit or a manifest.

use std::path::Path;

use gotext::shell_quote;

use crate::Installed;

/// The kubelet runs the pods in this directory. An operator stops one by moving its manifest to the parent directory.
pub(crate) const MANIFESTS_DIR: &str = "/etc/kubernetes/manifests";
const STOPPED_DIR: &str = "/etc/kubernetes";

/// The program that starts a member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Supervisor {
    Systemd,
    Kubelet,
    #[default]
    Unknown,
}

impl Installed {
    /// Returns whether it is a pod whose manifest was moved away. The kubelet needs a while to notice that.
    #[must_use]
    pub fn is_pod_being_stopped(&self) -> bool {
        self.supervisor == Supervisor::Kubelet && !self.file.starts_with(MANIFESTS_DIR)
    }

    /// Returns the command that stops the member, or else an instruction.
    #[must_use]
    pub fn stop_command(&self) -> String {
        match self.supervisor {
            Supervisor::Systemd => format!("systemctl stop {}", self.unit()),
            Supervisor::Kubelet => format!("mv {} {STOPPED_DIR}/", self.manifest_in(MANIFESTS_DIR)),
            Supervisor::Unknown if self.is_in_pod => {
                "(scale the StatefulSet until this member's pod is gone, and mount its claim in another pod)".to_owned()
            }
            Supervisor::Unknown => "(stop the member)".to_owned(),
        }
    }

    /// Returns the command that starts the member as it is now, or else an instruction.
    #[must_use]
    pub fn start_command(&self) -> String {
        match self.supervisor {
            Supervisor::Systemd if self.is_enabled => format!("systemctl start {}", self.unit()),
            Supervisor::Systemd => format!("systemctl enable --now {}", self.unit()),
            Supervisor::Kubelet if self.is_pod_being_stopped() => {
                format!("mv {} {MANIFESTS_DIR}/", quoted(&self.file))
            }
            Supervisor::Kubelet => "systemctl restart kubelet".to_owned(),
            Supervisor::Unknown if self.is_in_pod => {
                "(delete the pod that has mounted the claim, and scale the StatefulSet up again)"
                    .to_owned()
            }
            Supervisor::Unknown => "(start the member)".to_owned(),
        }
    }

    /// Returns the command that undoes [`Self::stop_command`].
    #[must_use]
    pub fn start_after_stop_command(&self) -> String {
        match self.supervisor {
            Supervisor::Kubelet => format!("mv {} {MANIFESTS_DIR}/", self.manifest_in(STOPPED_DIR)),
            Supervisor::Systemd | Supervisor::Unknown => self.start_command(),
        }
    }

    /// Returns the command without which a change of the [settings](Self::settings_file) has no effect.
    #[must_use]
    pub fn reload_command(&self) -> Option<&'static str> {
        let is_in_unit = self.supervisor == Supervisor::Systemd && self.settings_file == self.file;
        (is_in_unit || self.needs_reload).then_some("systemctl daemon-reload")
    }

    /// Returns the command that shows the end of the member's log.
    #[must_use]
    pub fn log_command(&self) -> String {
        match self.supervisor {
            Supervisor::Systemd => format!("journalctl -u {} -n 30 --no-pager", self.unit()),
            Supervisor::Kubelet => {
                "tail -n 30 /var/log/pods/kube-system_etcd-*/etcd/*.log".to_owned()
            }
            Supervisor::Unknown => "journalctl -t etcd -n 30 --no-pager".to_owned(),
        }
    }

    fn unit(&self) -> String {
        shell_quote(&self.file.file_stem().unwrap_or_default().to_string_lossy())
    }

    fn manifest_in(&self, dir: &str) -> String {
        quoted(&Path::new(dir).join(self.file.file_name().unwrap_or_default()))
    }
}

pub(crate) fn quoted(path: &Path) -> String {
    shell_quote(&path.to_string_lossy())
}
