//! Permissions and password hashes in their wire format.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_base::types::KeyRange;
use quorate_proto::authpb::{self, permission::Type};
use quorate_store::auth::{Access, Permission};

/// Returns `None` for an unknown permission type. etcd stores and lists those, but they grant nothing.
pub fn read(permission: authpb::Permission) -> Option<Permission> {
    let access = match Type::try_from(permission.perm_type).ok()? {
        Type::Read => Access::Read,
        Type::Write => Access::Write,
        Type::Readwrite => Access::ReadWrite,
    };
    Some(Permission {
        access,
        range: KeyRange::from_wire(permission.key, permission.range_end),
    })
}

pub fn write(permission: &Permission) -> authpb::Permission {
    let kind = match permission.access {
        Access::Read => Type::Read,
        Access::Write => Type::Write,
        Access::ReadWrite => Type::Readwrite,
    };
    authpb::Permission {
        perm_type: kind.into(),
        key: permission.range.start.clone(),
        range_end: permission.range.wire_end(),
    }
}

/// Decodes a password hash from another cluster. Returns `None` if it isn't base64.
pub fn password_hash(text: &str) -> Option<Bytes> {
    Some(STANDARD.decode(text).ok()?.into())
}
