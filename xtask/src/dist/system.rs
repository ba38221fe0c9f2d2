//! The files that packages for a distribution install: programs, unit, alert rules, dashboard, the manual, man pages, completions.

use std::path::Path;

use anyhow::Result;

use super::content::{MONITORING, PROGRAMS};
use super::{Packages, manual, tools};

/// A shell with the places where it looks for completions of `@`.
const COMPLETIONS: &[(&str, &[&str])] = &[
    ("bash", &["usr/share/bash-completion/completions/@"]),
    // The first place is Debian's.
    ("zsh", &["usr/share/zsh/vendor-completions/_@", "usr/share/zsh/site-functions/_@"]),
    ("fish", &["usr/share/fish/vendor_completions.d/@.fish"]),
];

/// Puts all files in place below a folder.
pub(super) fn install(packages: &Packages<'_>, folder: &Path) -> Result<()> {
    let Packages { root, content, .. } = packages;
    for program in PROGRAMS {
        tools::copy(&content.program(program), &folder.join("usr/bin").join(program))?;
        let page = packages.template(&format!("man/{program}.1"))?;
        let page = page.replace("@HELP@", &as_manual(&content.help(&content.program(program))?));
        tools::put(&folder.join(format!("usr/share/man/man1/{program}.1")), page)?;
    }
    let unit = "usr/lib/systemd/system/etcd.service";
    tools::copy(&root.join("packaging/etcd.service"), &folder.join(unit))?;
    tools::copy(
        &root.join("packaging/uses-package"),
        &folder.join("usr/share/retcd/uses-package"),
    )?;
    for name in MONITORING {
        tools::copy(
            &root.join("packaging/chart").join(name),
            &folder.join("usr/share/retcd").join(name),
        )?;
    }
    // Alerts and `etcdctl doctor` print this path. Minimal systems install nothing in /usr/share/doc.
    manual::install(root, &folder.join("usr/share/retcd"), "docs")?;
    let texts = folder.join("usr/share/doc/retcd");
    tools::copy(&root.join("LICENSE"), &texts.join("copyright"))?;
    tools::put(&texts.join("LICENSES-third-party.txt"), &content.licences)?;
    tools::put(&texts.join("bill-of-materials.cdx.json"), &content.bill)?;
    install_completions(packages, folder)
}

/// Writes the completions of the tools.
fn install_completions(packages: &Packages<'_>, folder: &Path) -> Result<()> {
    for program in ["etcdctl", "etcdutl"] {
        for (shell, places) in COMPLETIONS {
            let mut command = packages.content.command(&packages.content.program(program));
            let output = tools::run(command.args(["completion", shell]))?;
            for place in *places {
                tools::put(&folder.join(place.replace('@', program)), &output.stdout)?;
            }
        }
    }
    Ok(())
}

/// Escapes plain text for a manual page.
fn as_manual(text: &str) -> String {
    let escape = |line: &str| {
        let line = line.replace('\\', "\\e").replace('-', "\\-");
        // At the beginning of a line, these two start a request.
        if line.starts_with(['.', '\'']) { format!("\\&{line}") } else { line }
    };
    text.trim_end().lines().map(escape).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_page_shows_help_texts_as_they_are() {
        assert_eq!(as_manual("a --b\n.c\n'd' \\n\n"), "a \\-\\-b\n\\&.c\n\\&'d' \\en");
    }
}
