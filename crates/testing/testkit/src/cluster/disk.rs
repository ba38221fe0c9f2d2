//! A disk for a member that can be frozen or filled: a file system in an image file. A tmpfs serves as a small volume.
//!
//! A shell script owns the mount and reads orders from its standard input. When the input ends for any reason (drop, an
//! interrupt, SIGKILL of the test), the script thaws and unmounts the file system. If it stayed frozen, its writers
//! would wait for ever and could not even be killed. The image stays in the run's folder and can be mounted with
//! `mount -o loop`.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use testenv::ChildExt as _;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{ChildStdin, ChildStdout};

/// Size of the file system: room for two segments of the write-ahead log, which are preallocated, and for a database.
const MEGABYTES: u64 = 256;

/// Arguments of mkfs.ext4. No blocks are reserved for root, because members run as root and must find the disk full too.
const MAKE: &[&str] = &["-q", "-F", "-m", "0"];

/// The shell script. Its parameters are the source, the mount point and the options of `mount`. It answers each order with `ok` or `failed`.
const KEEPER: &str = r#"
trap '' INT TERM HUP
PATH=$PATH:/usr/sbin:/sbin
mount $3 "$1" "$2" || exit 1
echo ok
while read -r order; do
    case $order in
        freeze) fsfreeze -f "$2" ;;
        thaw) fsfreeze -u "$2" ;;
        fill)
            # In one piece what goes, and the rest until nothing goes.
            fallocate -l "$(df -P -B1 "$2" | awk 'NR == 2 {print $4}')" "$2/filler" 2>/dev/null
            ! cat /dev/zero >"$2/filler.rest" 2>/dev/null
            ;;
        grow) mount -o remount,size=50% "$2" ;;
        free) rm -f "$2/filler" "$2/filler.rest" ;;
        *) false ;;
    esac && echo ok || echo failed
done
fsfreeze -u "$2" 2>/dev/null
umount -l "$2"
"#;

/// A mounted file system. It is unmounted when this is dropped.
#[derive(Debug)]
pub(crate) struct Disk {
    mount: PathBuf,
    keeper: Child,
    /// Standard input of the script. Closing it (`None`) ends the script.
    orders: Option<ChildStdin>,
    answers: BufReader<ChildStdout>,
}

impl Disk {
    /// Makes a file system in `IMAGE.img` and mounts it at `IMAGE`.
    pub(crate) async fn new(mount: &Path) -> Result<Self> {
        let image = mount.with_extension("img");
        std::fs::create_dir_all(mount).context("make a mount point")?;
        let file = std::fs::File::create(&image).context("make an image")?;
        file.set_len(MEGABYTES << 20).context("size an image")?;
        let path = format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default());
        let mut make = Command::new("mkfs.ext4");
        let made =
            crate::process::timed_output(make.args(MAKE).arg(&image).env("PATH", path)).await;
        let made = made.context("run mkfs.ext4 (e2fsprogs)")?;
        ensure!(made.status.success(), "mkfs.ext4: {}", String::from_utf8_lossy(&made.stderr));
        Self::mount(&image, mount, "-o loop").await
    }

    /// Mounts a tmpfs of this size. It cannot be frozen.
    pub(crate) async fn tmpfs(mount: &Path, bytes: u64) -> Result<Self> {
        std::fs::create_dir_all(mount).context("make a mount point")?;
        let mounted =
            Self::mount(Path::new("tmpfs"), mount, &format!("-t tmpfs -o size={bytes}")).await;
        mounted.context("mount a tmpfs, which needs root")
    }

    async fn mount(source: &Path, mount: &Path, options: &str) -> Result<Self> {
        let mut keeper = Command::new("/bin/sh")
            .args(["-c", KEEPER, "keeper"])
            .args([source, mount])
            .arg(options)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("start the keeper of a disk")?;
        let orders = keeper.stdin.take().context("the keeper's input")?;
        let answers = keeper.stdout.take().context("the keeper's output")?;
        let mut disk = Self {
            mount: mount.to_owned(),
            keeper,
            orders: Some(ChildStdin::from_std(orders).context("the keeper's input")?),
            answers: BufReader::new(ChildStdout::from_std(answers).context("the keeper's output")?),
        };
        disk.answer("mount").await?;
        Ok(disk)
    }

    /// Freezes the file system: all writes and syncs wait.
    pub(crate) async fn freeze(&mut self) -> Result<()> {
        self.order("freeze").await
    }

    /// Lets writes and syncs continue.
    pub(crate) async fn thaw(&mut self) -> Result<()> {
        self.order("thaw").await
    }

    /// Fills the file system completely.
    pub(crate) async fn fill(&mut self) -> Result<()> {
        self.order("fill").await
    }

    /// Frees the space that [`Self::fill`] has taken.
    pub(crate) async fn free(&mut self) -> Result<()> {
        self.order("free").await
    }

    /// Gives a tmpfs the default size, half of the memory.
    pub(crate) async fn grow(&mut self) -> Result<()> {
        self.order("grow").await
    }

    async fn order(&mut self, order: &str) -> Result<()> {
        let orders = self.orders.as_mut().context("the keeper has ended")?;
        orders.write_all(format!("{order}\n").as_bytes()).await.context("tell the keeper")?;
        self.answer(order).await
    }

    async fn answer(&mut self, order: &str) -> Result<()> {
        let mut line = String::new();
        let read = tokio::time::timeout(testenv::TIMEOUT, self.answers.read_line(&mut line)).await;
        read.context("wait for the keeper")?.context("ask the keeper")?;
        ensure!(line == "ok\n", "{order} {}: {line:?}", self.mount.display());
        Ok(())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // When its input ends, the script thaws and unmounts. If that fails, nothing more can be done here.
        self.orders = None;
        let _ = self.keeper.timed_wait();
    }
}

/// Tries to mount a volume for [`Environment::volume_bytes`](super::Environment::volume_bytes).
pub async fn check_volumes() -> Result<()> {
    let folder = tempfile::Builder::new().prefix("retcd-disk-").tempdir()?;
    Disk::tmpfs(&folder.path().join("disk"), 1 << 20).await.map(drop)
}

/// Tries to make a disk, which needs root, loop devices and e2fsprogs. Returns the error if that fails.
pub(crate) async fn obstacle() -> Option<String> {
    let folder = match tempfile::Builder::new().prefix("retcd-disk-").tempdir() {
        Ok(folder) => folder,
        Err(error) => return Some(error.to_string()),
    };
    let tried = async {
        let mut disk = Disk::new(&folder.path().join("disk")).await?;
        disk.freeze().await?;
        disk.thaw().await
    };
    tried.await.err().map(|error| format!("{error:#}"))
}
