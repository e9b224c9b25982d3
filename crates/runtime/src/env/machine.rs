//! Settings of the machine that matter to a server which keeps everything in memory.

use std::{fs, path::Path, str::FromStr};

use serde::{Deserialize, Serialize};

/// What the kernel says. `None` is what it does not tell here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// Names this run of the machine: the same for all processes on it.
    pub boot: Option<String>,
    /// Who gets large pages unasked: `always`, `madvise` or `never`.
    pub huge_pages: Option<String>,
    /// Connections that may wait to be accepted, whatever a program asks for.
    pub somaxconn: Option<u64>,
    /// What is done if programs ask for more memory than there is: 2 is to refuse it.
    pub overcommit: Option<u64>,
    /// How readily memory of processes is moved to disk: 0 to 200.
    pub swappiness: Option<u64>,
    /// Bytes that can be moved to disk.
    pub swap: Option<u64>,
    /// Bytes of this process that are there now.
    pub swapped: Option<u64>,
}

/// Identifies this run of the machine, and so its page cache. If the system has no such id, each call returns another one.
pub fn boot_id() -> u64 {
    #[cfg(feature = "simulation")]
    if super::sim::is_running() {
        return super::sim::machine::boots();
    }
    let id = Machine::now().boot.and_then(|id| u128::from_str_radix(&id.replace('-', ""), 16).ok());
    id.map_or_else(|| u64::from_le_bytes(super::random::bytes()), |id| (id >> 64) as u64 ^ id as u64)
}

impl Machine {
    /// Asks the system.
    pub fn now() -> Self {
        Self::below(Path::new("/"))
    }

    /// Reads `/proc` and `/sys` below a directory.
    fn below(root: &Path) -> Self {
        let text = |path: &str| fs::read_to_string(root.join(path)).ok();
        let line = |path: &str| text(path).map(|text| text.trim().to_owned());
        // The choice in force stands in brackets.
        let choice = |text: String| Some(text.split_once('[')?.1.split_once(']')?.0.to_owned());
        Self {
            boot: line("proc/sys/kernel/random/boot_id"),
            huge_pages: text("sys/kernel/mm/transparent_hugepage/enabled").and_then(choice),
            somaxconn: line("proc/sys/net/core/somaxconn").and_then(number),
            overcommit: line("proc/sys/vm/overcommit_memory").and_then(number),
            swappiness: line("proc/sys/vm/swappiness").and_then(number),
            swap: text("proc/meminfo").and_then(|text| kilobytes(&text, "SwapTotal:")),
            swapped: text("proc/self/status").and_then(|text| kilobytes(&text, "VmSwap:")),
        }
    }
}

fn number(text: String) -> Option<u64> {
    u64::from_str(&text).ok()
}

/// The bytes of a line such as `SwapTotal:  1024 kB`.
pub(super) fn kilobytes(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kilobytes = line.split_whitespace().next()?.parse::<u64>().ok()?;
    kilobytes.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_s_files_are_read_and_missing_ones_are_unknown() {
        let place = tempfile::tempdir().expect("a directory");
        assert_eq!(Machine::below(place.path()), Machine::default());
        for (path, text) in [
            ("proc/sys/kernel/random/boot_id", "ab-c\n"),
            ("sys/kernel/mm/transparent_hugepage/enabled", "[always] madvise never\n"),
            ("proc/sys/net/core/somaxconn", "128\n"),
            ("proc/sys/vm/overcommit_memory", "2\n"),
            ("proc/sys/vm/swappiness", "no number\n"),
            ("proc/meminfo", "MemTotal: 9 kB\nSwapTotal:       3 kB\n"),
            ("proc/self/status", "Name:\tringfort\nVmSwap:\t       7 kB\n"),
        ] {
            let path = place.path().join(path);
            fs::create_dir_all(path.parent().expect("it has one")).expect("a directory");
            fs::write(path, text).expect("a file");
        }
        let machine = Machine::below(place.path());
        assert_eq!((machine.boot.as_deref(), machine.huge_pages.as_deref()), (Some("ab-c"), Some("always")));
        assert_eq!((machine.somaxconn, machine.overcommit, machine.swappiness), (Some(128), Some(2), None));
        assert_eq!((machine.swap, machine.swapped), (Some(3 << 10), Some(7 << 10)));
    }
}
