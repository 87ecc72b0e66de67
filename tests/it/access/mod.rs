//! Access control: TLS, users and permissions, and the audit log.

mod audit;
mod auth;
mod certified_users;
mod client_tls;
mod logins;
mod secrets;
mod tls;
mod tls_members;
