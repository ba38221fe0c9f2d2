//! The container images, as archives of OCI layouts.
//!
//! ```text
//! index.json ─► manifest ─┬─► configuration: user, command, ports
//! manifest.json ──────────┴─► layers: root's files; empty folders with other owners or modes
//! ```
//!
//! `manifest.json` is for `docker load` of older versions of Docker, which know no OCI layout. There is no shell and no library in the
//! image, so programs that are linked dynamically do not run in it. [`base`] has the files other than our own.
//!
//! There is a [`Variant`] for each emulated version and user. All have the same layers. The default variant also has an archive of its
//! own, because skopeo and podman need a tag to read an archive with several images.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::content::{ENTRYPOINT, PROGRAMS};
use super::release::Release;
use super::tools::Owner;
use super::{Packages, base, tools};

/// The user of Bitnami's image, with its group, so that data on its volumes can be read. The user has no rights and no name.
const USER: Owner = Owner { user: "1001", group: "0", mode: "ug=rwX,o=" };

/// The working directory, where `etcd` keeps its data without other settings. As in etcd's image.
const WORKING_DIRECTORY: &str = "var/lib/etcd";

/// Folders that belong to the user. New volumes get the owner of the folder that they are mounted on.
const USER_FOLDERS: &[(&str, Owner)] =
    &[(WORKING_DIRECTORY, USER), ("var/etcd", USER), ("bitnami/etcd", USER)];

/// As in etcd's image.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The directory of Bitnami's scripts, and those that are links to the entrypoint.
const SCRIPTS_DIRECTORY: &str = "opt/bitnami/scripts/etcd";
const SCRIPTS: &[&str] =
    &["entrypoint.sh", "healthcheck.sh", "prestop.sh", "preupgrade.sh", "run.sh", "snapshot.sh"];

/// An image's tag, and the settings in which it differs from the others.
struct Variant {
    tag: String,
    /// The version to emulate, such as `3.6`. With `None`, a member keeps the version of its cluster.
    emulated: Option<String>,
    /// Runs as root like etcd's image, for manifests whose keys and data belong to root.
    is_root: bool,
}

impl Variant {
    /// Returns all variants, the default first.
    fn all(release: &Release) -> Vec<Self> {
        let later = release.later_etcd.iter();
        let later = later.map(|etcd| (etcd, etcd.rsplit_once('.').map(|(minor, _)| minor)));
        let mut variants = Vec::new();
        for (etcd, emulated) in std::iter::once((&release.etcd, None)).chain(later) {
            for (suffix, is_root) in [("", false), ("-root", true)] {
                let tag = format!("{etcd}-{}{suffix}", release.own);
                variants.push(Self { tag, emulated: emulated.map(str::to_owned), is_root });
            }
        }
        variants
    }
}

/// Builds `etcd-v…-linux-amd64.oci.tar` with the default variant, and `etcd-v…-linux-amd64.all-images.tar`.
pub(super) fn build(packages: &Packages<'_>, scratch: &Path) -> Result<()> {
    let Packages { release, output, .. } = packages;
    let layout = Layout { folder: scratch.join("layout") };
    let layers = add_layers(packages, &layout, scratch)?;
    let blobs: Vec<&Value> = layers.iter().map(|layer| &layer.blob).collect();
    let paths: Vec<String> = blobs.iter().copied().map(path_of).collect();

    let (mut manifests, mut docker) = (Vec::new(), Vec::new());
    let variants = Variant::all(release);
    let (default, others) = variants.split_at(1);
    for (variants, ending) in [(default, "oci.tar"), (others, "all-images.tar")] {
        for variant in variants {
            let config = layout.add_json("config", &configuration(packages, variant, &layers)?)?;
            let manifest = json!({
                "schemaVersion": 2,
                "mediaType": "application/vnd.oci.image.manifest.v1+json",
                "config": config,
                "layers": blobs,
            });
            let mut manifest = layout.add_json("manifest", &manifest)?;
            let name = format!("retcd:{}", variant.tag);
            manifest["annotations"] = json!({
                "org.opencontainers.image.ref.name": variant.tag,
                // containerd does not complete a short name on import, but the kubelet asks for the complete one.
                "io.containerd.image.name": format!("docker.io/library/{name}"),
            });
            manifest["platform"] =
                json!({ "architecture": release.architecture.go, "os": "linux" });
            manifests.push(manifest);
            docker.push(json!({ "Config": path_of(&config), "RepoTags": [name], "Layers": paths }));
        }
        for (name, value) in [
            ("oci-layout", json!({ "imageLayoutVersion": "1.0.0" })),
            ("index.json", index(&manifests)),
            ("manifest.json", json!(docker)),
        ] {
            tools::put(&layout.folder.join(name), value.to_string())?;
        }
        let file = output.join(format!("{}.{ending}", release.name()));
        tools::tar(&layout.folder, ".", &Owner::ROOT, release, &file)?;
    }
    Ok(())
}

/// Returns an image index of these descriptors.
pub(super) fn index(manifests: &[Value]) -> Value {
    json!({ "schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json", "manifests": manifests })
}

fn add_layers(packages: &Packages<'_>, layout: &Layout, scratch: &Path) -> Result<Vec<Layer>> {
    let content = packages.content;
    let files = scratch.join("files");
    base::install(&files)?;
    for program in PROGRAMS.iter().chain([&ENTRYPOINT]) {
        tools::copy(&content.program(program), &files.join("usr/local/bin").join(program))?;
    }
    let texts = files.join("usr/share/doc/retcd");
    tools::copy(&packages.root.join("LICENSE"), &texts.join("copyright"))?;
    tools::put(&texts.join("LICENSES-third-party.txt"), &content.image_licences)?;
    tools::put(&texts.join("bill-of-materials.cdx.json"), &content.image_bill)?;
    let scripts = files.join(SCRIPTS_DIRECTORY);
    fs::create_dir_all(&scripts).context("create a folder of the image")?;
    for script in SCRIPTS {
        symlink(format!("../../../../usr/local/bin/{ENTRYPOINT}"), scripts.join(script))
            .with_context(|| format!("create the link {script}"))?;
    }

    let folders = scratch.join("folders");
    let entries = || base::SPECIAL_DIRECTORIES.iter().chain(USER_FOLDERS);
    for (folder, _) in entries() {
        fs::create_dir_all(folders.join(folder)).context("create a folder of the image")?;
    }
    Ok(vec![
        layout.add_layer(packages, &files, &[(".", Owner::ROOT)])?,
        layout.add_layer(packages, &folders, entries())?,
    ])
}

fn configuration(packages: &Packages<'_>, variant: &Variant, layers: &[Layer]) -> Result<Value> {
    let release = packages.release;
    let time = format!("--date=@{}", release.time);
    let time = tools::text_of(Command::new("date").args(["--utc", "+%Y-%m-%dT%H:%M:%SZ", &time]))?;
    let sums: Vec<&String> = layers.iter().map(|layer| &layer.unpacked_sum).collect();
    let user = if variant.is_root { Owner::ROOT } else { USER };
    // Not a flag: kubeadm's manifest replaces the entrypoint and the command.
    let mut variables = vec![format!("PATH={PATH}")];
    variables.extend(variant.emulated.iter().map(|minor| format!("ETCD_EMULATED_VERSION={minor}")));
    Ok(json!({
        "created": time,
        "architecture": release.architecture.go,
        "os": "linux",
        "config": {
            "User": format!("{}:{}", user.user, user.group),
            "ExposedPorts": { "2379/tcp": {}, "2380/tcp": {} },
            "Env": variables,
            "Entrypoint": [format!("/usr/local/bin/{ENTRYPOINT}")],
            "Cmd": ["etcd"],
            "WorkingDir": format!("/{WORKING_DIRECTORY}"),
            "Labels": {
                "org.opencontainers.image.title": "retcd",
                "org.opencontainers.image.description": "etcd, written in Rust",
                "org.opencontainers.image.licenses": "Apache-2.0",
                "org.opencontainers.image.version": variant.tag,
            },
        },
        "rootfs": { "type": "layers", "diff_ids": sums },
    }))
}

/// A layer in the layout.
struct Layer {
    /// Its descriptor: media type, checksum and size.
    blob: Value,
    /// The checksum of the tar file before it was compressed.
    unpacked_sum: String,
}

/// The folder of an OCI layout. Its files are named by their checksums.
pub(super) struct Layout {
    pub(super) folder: std::path::PathBuf,
}

impl Layout {
    /// Adds a layer with these entries of a folder.
    fn add_layer<'e>(
        &self,
        packages: &Packages<'_>,
        folder: &Path,
        entries: impl IntoIterator<Item = &'e (&'e str, Owner)>,
    ) -> Result<Layer> {
        let (file, part) = (folder.with_extension("tar"), folder.with_extension("part"));
        // One run of tar gives all its entries the same owner.
        for (entry, owner) in entries {
            if file.exists() {
                tools::tar(folder, entry, owner, packages.release, &part)?;
                tools::run(
                    Command::new("tar").args(["--concatenate", "--file"]).args([&file, &part]),
                )?;
            } else {
                tools::tar(folder, entry, owner, packages.release, &file)?;
            }
        }
        let unpacked_sum = format!("sha256:{}", tools::sum(&file)?);
        let level = format!("-{}", packages.release.gzip_level);
        tools::run(Command::new("gzip").args(["-n", "--force", &level]).arg(&file))?;
        let blob = self
            .add(&file.with_extension("tar.gz"), "application/vnd.oci.image.layer.v1.tar+gzip")?;
        Ok(Layer { blob, unpacked_sum })
    }

    /// Adds a document of the image. `kind` is the part of the media type that differs.
    pub(super) fn add_json(&self, kind: &str, value: &Value) -> Result<Value> {
        let file = self.folder.with_extension("json");
        tools::put(&file, value.to_string())?;
        self.add(&file, &format!("application/vnd.oci.image.{kind}.v1+json"))
    }

    /// Moves a file into the layout, and returns its descriptor.
    fn add(&self, file: &Path, media_type: &str) -> Result<Value> {
        let sum = tools::sum(file)?;
        let size = fs::metadata(file).context("read the size of a blob")?.len();
        tools::copy(file, &self.folder.join("blobs/sha256").join(&sum))?;
        Ok(json!({ "mediaType": media_type, "digest": format!("sha256:{sum}"), "size": size }))
    }
}

/// Returns the path of a blob in the layout.
fn path_of(blob: &Value) -> String {
    format!("blobs/{}", blob["digest"].as_str().unwrap_or_default().replace(':', "/"))
}
