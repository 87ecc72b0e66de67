//! Tests of the client against scripted members: [`dials`], [`members`], [`retries`], [`streams`] and [`credentials`].

mod credentials;
mod dials;
mod member;
mod members;
mod outcomes;
mod retries;
mod streams;
