//! A disk that a test can fill.

use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// File system of 64 MiB as `state_dir`. It is mounted in the namespace of a child process, and ends with it.
pub(crate) struct SmallDisk(Child, PathBuf);

impl SmallDisk {
    pub(crate) fn mount(state_dir: &Path) -> Self {
        let mut command = Command::new("unshare");
        command.args([
            "-Urm",
            "sh",
            "-c",
            "mount -t tmpfs -o size=64m,mode=700 none /tmp && cd /tmp && echo && exec cat",
        ]);
        let mut holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("unshare, of util-linux");
        holder.stdout.as_mut().unwrap().read_exact(&mut [0]).expect("this test needs user namespaces: unshare -Urm");
        std::os::unix::fs::symlink(format!("/proc/{}/cwd", holder.id()), state_dir).unwrap();
        Self(holder, state_dir.join("ballast"))
    }

    /// Takes the last free byte.
    pub(crate) fn fill(&self) {
        let mut ballast = File::options().create(true).append(true).open(&self.1).unwrap();
        while ballast.write_all(&vec![1; 1 << 20]).is_ok() {}
    }

    pub(crate) fn free(&self) {
        std::fs::remove_file(&self.1).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // `wait` closes the input of `cat`.
        let _ = self.0.wait();
    }
}
