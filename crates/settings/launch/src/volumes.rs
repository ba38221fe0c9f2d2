//! The directories of the host that a container sees under other paths.

use std::path::{Path, PathBuf};

use config_reader::yaml::Node;

use crate::{field, items, scalar};

#[derive(Debug)]
pub(crate) struct Volumes(Vec<Mount>);

#[derive(Debug)]
struct Mount {
    host: PathBuf,
    container: PathBuf,
}

impl Volumes {
    /// Returns the `hostPath` volumes of a pod's container.
    pub(crate) fn of_pod(spec: &Node, container: &Node) -> Self {
        let text = |node, key| field(node, key).and_then(scalar);
        let read = |mount| {
            let mut volumes = items(field(spec, "volumes")).iter();
            let volume = volumes.find(|volume| text(volume, "name") == text(mount, "name"))?;
            let mut host = PathBuf::from(text(field(volume, "hostPath")?, "path")?);
            if field(mount, "subPathExpr").is_some() {
                return None;
            }
            host.extend(text(mount, "subPath"));
            Some(Mount { host, container: text(mount, "mountPath")?.into() })
        };
        Self(items(field(container, "volumeMounts")).iter().filter_map(read).collect())
    }

    /// Returns where the host has a path of the container. The innermost mount decides.
    pub(crate) fn on_host(&self, path: &Path) -> Option<PathBuf> {
        let around = self.0.iter().filter(|mount| path.starts_with(&mount.container));
        let mount = around.max_by_key(|mount| mount.container.components().count())?;
        let mut found = mount.host.clone();
        found.extend(path.strip_prefix(&mount.container).ok()?);
        Some(found)
    }

    /// Returns whether the container sees this path of the host.
    pub(crate) fn contain(&self, path: &Path) -> bool {
        self.0.iter().any(|mount| path.starts_with(&mount.host))
    }
}
