//! What the operating system says about a process. `None` is a figure that it does not tell.

/// Figures of this process.
#[derive(Clone, Debug, Default)]
pub struct Vitals {
    /// Resident memory in bytes.
    pub resident: Option<u64>,
    /// The part of it that is files: the program and its libraries.
    pub resident_files: Option<u64>,
    /// The most it has been.
    pub resident_peak: Option<u64>,
    /// Seconds of CPU time in user mode.
    pub cpu_user: Option<f64>,
    /// Seconds of CPU time in the kernel.
    pub cpu_system: Option<f64>,
    /// Memory of the machine in bytes.
    pub machine_memory: Option<u64>,
    /// The system's name, its version if that is known, and the architecture.
    pub os: String,
}

impl Vitals {
    /// Resident memory that is not files, in bytes.
    pub fn anonymous(&self) -> Option<u64> {
        Some(self.resident?.saturating_sub(self.resident_files?))
    }
}

/// A process that has not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Running {
    /// A signal has stopped it.
    pub is_paused: bool,
    /// Its start time as one word, which tells it from a later process with the same pid.
    pub birth: String,
}
