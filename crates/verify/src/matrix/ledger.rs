//! The exact checks that several workloads share. They know outcomes, and nothing of nodes or events.

use std::collections::BTreeSet;

use crate::matrix::link::{Outcome, integer};

/// A counter that one client increments.
#[derive(Debug, Default)]
pub struct Tally {
    /// The last value seen.
    seen: i64,
    /// Increments of unknown outcome that have not shown yet.
    open: i64,
}

impl Tally {
    /// Notes an increment that answers with the new value.
    pub fn incremented(&mut self, outcome: &Outcome) -> Result<(), String> {
        match outcome {
            Outcome::Done(_) => self.seen += 1,
            Outcome::Unknown => self.open += 1,
            Outcome::Refused => {}
        }
        self.read(outcome)
    }

    /// Notes a read.
    pub fn read(&mut self, outcome: &Outcome) -> Result<(), String> {
        let Outcome::Done(reply) = outcome else { return Ok(()) };
        let value = integer(reply).ok_or("the reply is no number")?;
        let (least, most) = (self.seen, self.seen + self.open);
        *self = Tally { seen: value, open: (most - value).clamp(0, self.open) };
        if value < least {
            Err(format!("is {value} after {least} increments: acknowledged ones are lost"))
        } else if value > most {
            Err(format!(
                "is {value} after at most {most} increments: one is doubled, or done and not answered"
            ))
        } else {
            Ok(())
        }
    }
}

/// The numbered jobs of a queue.
#[derive(Debug, Default)]
pub struct Jobs {
    next: u64,
    acknowledged: BTreeSet<u64>,
    refused: BTreeSet<u64>,
    received: BTreeSet<u64>,
    /// Pops of unknown outcome, each of which may have taken one job.
    open: usize,
}

impl Jobs {
    /// The number of a new job.
    pub fn draw(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Notes what came of adding a job.
    pub fn pushed(&mut self, job: u64, outcome: &Outcome) {
        match outcome {
            Outcome::Done(_) => self.acknowledged.insert(job),
            Outcome::Refused => self.refused.insert(job),
            Outcome::Unknown => false,
        };
    }

    /// Notes a job that a worker got; `None`: it was not intact.
    pub fn received(&mut self, job: Option<u64>) -> Result<(), String> {
        let job = job.filter(|job| *job <= self.next).ok_or("a worker got what nobody has sent")?;
        self.received.insert(job).then_some(()).ok_or_else(|| format!("job {job} was delivered twice"))
    }

    /// Notes a pop of unknown outcome.
    pub fn may_have_lost_one(&mut self) {
        self.open += 1;
    }

    /// The verdict, once the queue is empty.
    pub fn balance(&self) -> Result<(), String> {
        if let Some(job) = self.received.intersection(&self.refused).next() {
            return Err(format!("job {job} was delivered, although its push was refused or not answered"));
        }
        let (lost, all) = (self.acknowledged.difference(&self.received).count(), self.acknowledged.len());
        match lost > self.open {
            true => Err(format!("{lost} of {all} jobs reached nobody; failed pops explain {}", self.open)),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use slotcast_wire::frame::Frame;

    use super::*;

    fn done(value: i64) -> Outcome {
        Outcome::Done(Frame::Integer(value))
    }

    #[test]
    fn an_unknown_increment_counts_once_at_any_time_and_a_refused_one_never() {
        let mut tally = Tally::default();
        for outcome in [done(1), Outcome::Unknown, done(2), Outcome::Refused, done(4)] {
            assert_eq!(tally.incremented(&outcome), Ok(()));
        }
        assert!(tally.read(&done(5)).unwrap_err().contains("doubled"));
        assert!(tally.incremented(&done(5)).unwrap_err().contains("lost"));
    }

    #[test]
    fn jobs_that_are_lost_doubled_or_refused_are_noticed() {
        let mut jobs = Jobs::default();
        for outcome in [done(1), done(2), Outcome::Unknown, Outcome::Refused] {
            let job = jobs.draw();
            jobs.pushed(job, &outcome);
        }
        assert_eq!(jobs.received(Some(1)), Ok(()));
        assert!(jobs.received(Some(1)).is_err() && jobs.received(Some(5)).is_err());
        assert!(jobs.balance().unwrap_err().contains("1 of 2"));
        jobs.may_have_lost_one();
        assert_eq!((jobs.received(Some(3)), jobs.balance()), (Ok(()), Ok(())));
        assert!(jobs.received(Some(4)).is_ok() && jobs.balance().unwrap_err().contains("refused"));
    }
}
