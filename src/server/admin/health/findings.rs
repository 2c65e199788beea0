//! The results of a node's checks of itself.

use slotcast_topology::health::impact::{Impact, Impacts};

/// Sentences that go on from the node's name, and what they mean for clients.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// These make health `degraded`.
    pub troubles: Vec<String>,
    /// These leave health `good`.
    pub remarks: Vec<String>,
    /// Of both kinds of sentences.
    pub impacts: Impacts,
}

impl Findings {
    /// Adds something that is wrong now.
    pub fn trouble(&mut self, impact: Impact, sentence: impl Into<String>) {
        self.troubles.push(sentence.into());
        self.impacts.insert(impact);
    }

    /// Adds something that will go wrong unless somebody acts.
    pub fn warn(&mut self, impact: Impact, sentence: impl Into<String>) {
        self.remarks.push(sentence.into());
        self.impacts.insert(impact);
    }

    /// Adds the results of another check.
    pub fn merge(&mut self, other: Findings) {
        self.troubles.extend(other.troubles);
        self.remarks.extend(other.remarks);
        self.impacts.extend(other.impacts);
    }
}
