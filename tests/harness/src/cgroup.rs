//! A control group of version 1 or 2, which is removed when dropped. Needs root.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::{fs, io};

pub(crate) const ROOT: &str = "/sys/fs/cgroup";

/// A group of our own. Its processes must end before it is dropped.
#[derive(Debug)]
pub struct Cgroup {
    pub(crate) dir: PathBuf,
}

impl Cgroup {
    /// A group whose processes and their page cache share `bytes` of memory.
    pub fn with_memory_limit(bytes: u64) -> io::Result<Self> {
        if let Some(group) = Self::unified()? {
            set(&group.dir.join("memory.max"), &bytes.to_string())?;
            return Ok(group);
        }

        // Below this process's group, so that its limits still apply.
        let groups = fs::read_to_string("/proc/self/cgroup")?;
        let own = groups.lines().find_map(|line| line.split_once(":memory:/"));
        let (_, own) = own.ok_or_else(|| io::Error::other("this machine has no memory cgroups"))?;
        let group = Self::below(&Path::new(ROOT).join("memory").join(own))?;
        set(&group.dir.join("memory.limit_in_bytes"), &bytes.to_string())?;
        Ok(group)
    }

    /// A group of version 2, or `None` on a machine with version 1.
    pub(crate) fn unified() -> io::Result<Option<Self>> {
        let controllers = Path::new(ROOT).join("cgroup.subtree_control");
        if !controllers.exists() {
            return Ok(None);
        }

        // Write-back is charged to a group only if it has both controllers.
        set(&controllers, "+io +memory")?;
        Self::below(Path::new(ROOT)).map(Some)
    }

    fn below(parent: &Path) -> io::Result<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let dir = parent.join(format!("loggos-{}-{number}", std::process::id()));
        fs::create_dir(&dir)?;
        Ok(Self { dir })
    }

    /// A command that joins the group and then becomes `command`, which so sees the limits from its start.
    pub fn wrap(&self, command: &Command) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", "echo $$ >\"$0\" && exec env \"$@\""]).arg(self.dir.join("cgroup.procs"));
        // As arguments of `env`, so that no library is preloaded into the shell.
        for (name, value) in command.get_envs() {
            shell.arg(format!("{}={}", name.display(), value.unwrap_or_default().display()));
        }
        shell.arg(command.get_program()).args(command.get_args());
        shell
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.dir);
    }
}

/// Writes a setting of the kernel. The error names it.
pub(crate) fn set(file: &Path, value: &str) -> io::Result<()> {
    fs::write(file, value).map_err(|error| {
        io::Error::new(error.kind(), format!("can't write '{value}' to {}: {error}", file.display()))
    })
}
