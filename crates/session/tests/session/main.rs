//! The session commands against golden scripts, and the whole command table against facts about Redis.

mod facts;
mod golden;
