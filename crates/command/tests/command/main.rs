//! The data commands as a whole: against golden scripts, and against a model.

mod caller;
mod golden;
mod model;
