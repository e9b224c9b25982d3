//! What the operating system reports about this process and its machine.

use sysinfo::{MemoryRefreshKind, Pid, ProcessRefreshKind, ProcessesToUpdate, System};

use super::{memory::Pools, os};

/// Facts about this process. What the system does not report is 0 or empty.
#[derive(Clone, Debug, Default)]
pub struct Process {
    /// The process id.
    pub id: u32,
    /// The path of the executable.
    pub executable: String,
    /// The system, its release and the machine's architecture: `Linux 6.1.0 x86_64`.
    pub os: String,
    /// Resident memory in bytes.
    pub resident: u64,
    /// Bytes of memory of the machine.
    pub total_memory: u64,
    /// Bytes of memory that the process may have: those of the machine, or fewer if its control group or a parent of
    /// that has a limit.
    pub memory_limit: u64,
    /// Seconds of CPU time in the kernel.
    pub cpu_system: f64,
    /// Seconds of CPU time in user mode.
    pub cpu_user: f64,
}

/// Seconds of CPU time that this process has used; 0 in a simulation, which must be repeatable.
pub fn cpu_seconds() -> f64 {
    #[cfg(feature = "simulation")]
    if super::sim::is_running() {
        return 0.0;
    }
    let (user, system) = os::process_cpu();
    user + system
}

impl Process {
    /// Asks the system. Takes some tenths of a millisecond.
    pub fn now() -> Self {
        let uname = rustix::system::uname();
        let text = |text: &std::ffi::CStr| text.to_string_lossy().into_owned();
        let (cpu_user, cpu_system) = os::process_cpu();
        let process = Self {
            id: std::process::id(),
            executable: std::env::current_exe().map(|path| path.display().to_string()).unwrap_or_default(),
            os: [uname.sysname(), uname.release(), uname.machine()].map(text).join(" "),
            cpu_system,
            cpu_user,
            ..Self::default()
        };
        process.with_memory()
    }

    fn with_memory(mut self) -> Self {
        let Ok(mut system) = System::new() else { return self };
        system.refresh_memory_specifics(MemoryRefreshKind::nothing().with_ram());
        self.total_memory = system.total_memory();
        let me = Pid::from_u32(self.id);
        let wanted = ProcessRefreshKind::nothing().with_memory().without_tasks();
        system.refresh_processes_specifics(ProcessesToUpdate::Some(&[me]), false, wanted);
        let process = system.process(me);
        self.resident = process.map_or(0, |process| process.memory());
        self.memory_limit = Pools::find().smallest().unwrap_or(self.total_memory);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_knows_itself() {
        let process = Process::now();
        assert_eq!(process.id, std::process::id());
        assert!(process.resident > 0 && process.resident < process.memory_limit);
        assert!(process.memory_limit <= process.total_memory);
    }
}
