//! What the checks have found. They all run, so that the operator can mend everything at once.

/// Each refusal and warning has a cause and a remedy.
#[derive(Default)]
pub struct Findings {
    /// Facts and warnings, as they are printed.
    pub remarks: Vec<String>,
    /// Why the import cannot go on.
    pub refusals: Vec<String>,
}

impl Findings {
    /// Something that would stop the import.
    pub fn refuse(&mut self, cause: &str, remedy: &str) {
        self.refusals.push(format!("{cause}; {remedy}"));
    }

    /// Something that may stop or delay it.
    pub fn warn(&mut self, cause: &str, remedy: &str) {
        self.remarks.push(format!("warning: {cause}; {remedy}"));
    }

    /// Fails with all refusals.
    pub fn verdict(&self) -> Result<(), String> {
        match self.refusals.is_empty() {
            true => Ok(()),
            false => Err(format!("refused, and nothing was written:\n- {}", self.refusals.join("\n- "))),
        }
    }
}
