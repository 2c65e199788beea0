//! The data commands as a whole: against golden scripts, and against a model.

mod caller;
mod decoder_checks;
mod decoders;
mod golden;
mod model;
mod path_model;
