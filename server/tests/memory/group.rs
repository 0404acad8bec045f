//! A memory control group of either version, near that of the test. Creating one needs root.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

pub struct Group {
    path: PathBuf,
}

impl Group {
    pub fn new(name: &str, limit_bytes: u64) -> Group {
        let own = fs::read_to_string("/proc/self/cgroup").expect("Linux");
        let find = |mark| own.lines().find_map(|line| Some(line.split_once(mark)?.1));
        let (parent, limit, swap) = match find(":memory:/") {
            Some(own) => (
                Path::new("/sys/fs/cgroup/memory").join(own),
                "memory.limit_in_bytes",
                "memory.swappiness",
            ),
            // In version 2, a group with processes cannot have children with a controller.
            None => {
                let parent = find("0::/").and_then(|own| Path::new(own).parent());
                (
                    Path::new("/sys/fs/cgroup").join(parent.unwrap_or("".as_ref())),
                    "memory.max",
                    "memory.swap.max",
                )
            }
        };
        let group = Group { path: parent.join(format!("ringbolt-{name}-{}", std::process::id())) };
        fs::create_dir(&group.path).expect("root may create a control group");
        fs::write(group.path.join(limit), limit_bytes.to_string()).expect("a memory controller");
        let _absent_without_swap = fs::write(group.path.join(swap), "0");
        group
    }

    /// Runs `program` in the group.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", r#"echo $$ >"$0/cgroup.procs" && exec "$@""#]);
        command.arg(&self.path).arg(program);
        command
    }

    /// The processes that the kernel has killed at the limit.
    pub fn kills(&self) -> u64 {
        let read = |file| fs::read_to_string(self.path.join(file));
        let events = read("memory.oom_control").or(read("memory.events")).expect("its events");
        let kills = events.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok());
        kills.expect("a count")
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}: {} killed at the limit", self.path.display(), self.kills());
        }
        // Retry, because the kernel's io_uring workers end after their process and keep the group
        // busy.
        for _ in (0..50).take_while(|_| fs::remove_dir(&self.path).is_err()) {
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}
