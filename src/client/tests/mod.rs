//! Tests of the client against scripted members: [`dials`], [`retries`], [`streams`] and [`credentials`].

mod credentials;
mod dials;
mod member;
mod outcomes;
mod retries;
mod streams;
