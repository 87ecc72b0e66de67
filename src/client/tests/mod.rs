//! Tests of the client against scripted members: [`retries`], [`streams`] and [`credentials`].

mod credentials;
mod member;
mod outcomes;
mod retries;
mod streams;
