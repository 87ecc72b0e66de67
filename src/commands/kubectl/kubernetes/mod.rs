//! What Kubernetes stores in etcd. Nothing here reads a file or a socket.
//!
//! | file | what |
//! |---|---|
//! | [`location`] [`resource`] | which key holds which object; the names that people type for a kind |
//! | [`stored`] [`encryption`] [`compression`] | from a stored value to an [`Object`] |
//! | [`schema`] [`protobuf`] | the table of fields in `src/commands/kubectl/kubernetes/fields.txt`; protobuf to JSON with that table |
//! | [`object`] [`yaml`] | an object's metadata; YAML as kubectl prints it |
//! | [`labels`] [`jsonpath`] | kubectl's label selectors and output templates |
//! | [`difference`] [`managers`] | which fields changed, and which program changed them |
//! | [`manifest`] [`definition`] | an object as `kubectl apply` needs it; the served form of a CustomResourceDefinition |
//! | [`hazards`] [`pruning`] [`progress`] | what going back would cost: pods and claims; the fields of custom resources; finished work |

pub mod compression;
pub mod definition;
pub mod difference;
pub mod encryption;
pub mod hazards;
pub mod jsonpath;
pub mod labels;
pub mod location;
pub mod managers;
pub mod manifest;
pub mod object;
pub mod progress;
pub mod protobuf;
pub mod pruning;
pub mod resource;
pub mod schema;
pub mod stored;
pub mod yaml;

pub use location::{Location, Selection};
pub use object::Object;

#[cfg(test)]
mod compression_tests;
#[cfg(test)]
mod present_tests;
#[cfg(test)]
mod restore_tests;
#[cfg(test)]
mod tests;
