//! Access control: TLS, users and permissions, and the audit log.

mod audit;
mod auth;
mod certified_users;
mod chains;
mod client_tls;
mod logins;
mod revocations;
mod secrets;
mod tls;
mod tls_members;
