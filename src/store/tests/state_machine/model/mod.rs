//! The model, script runner and generators that the state machine's tests share.

pub(crate) mod naive;
pub(crate) mod parse;
pub(crate) mod render;
pub(crate) mod script;
pub(crate) mod world;
