//! Plain HTTP, which shares the client port with gRPC and can also have its own ports.
//!
//! The listener passes every request that isn't a gRPC call to [`Site`], over both HTTP/1.1 and HTTP/2. Typical clients
//! are probes, scrapers and `curl`.
//!
//! | path | file | what |
//! |---|---|---|
//! | all | [`site`] | routing, and the headers common to all responses |
//! | all | [`paths`] [`access`] | rejections and redirects before routing |
//! | all that need no login | [`disclosure`] | what a metrics port or another website is not told |
//! | `/health` | [`health`] | whether this member serves, for load balancers |
//! | `/livez` `/readyz` | [`checks`] | individual health checks, for kubelets |
//! | `/metrics` | [`metrics`] | metrics for Prometheus |
//! | `/debug/vars` | [`variables`] | the command line and the state of Raft |
//! | `/v3/...` | [`gateway`] | every gRPC call as JSON |
//! | `/ui` | [`ui`] | the page that shows the cluster |
//! | `/version` | [`site`] | the etcd version that we report |
//! | all, before a member serves | [`starting`] | reports that the member is starting, and what it is waiting for |
//!
//! Texts, codes and headers match etcd's, including the double newline after a failed check, because probes and scripts
//! compare them.

mod access;
mod checks;
mod disclosure;
mod gateway;
mod health;
mod metrics;
mod paths;
mod query;
mod response;
mod site;
mod starting;
pub mod ui;
mod variables;

pub use disclosure::Disclosure;
pub use gateway::{read, refuse};
pub use response::{JSON, TEXT, whole};
pub use site::Site;
pub use starting::Starting;
