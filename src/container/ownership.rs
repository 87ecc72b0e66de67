//! Who a member is that was started as root: in Bitnami's image nobody stays that.

use crate::env::user::User;
use std::path::Path;

/// `etcd` of the image. OpenShift's random users are in the same group, and may write where it may.
const ETCD: User = User { id: 1001, group: 0 };

/// Goes on as the owner of the data; the process is started anew for that. Data that belong to root keep their reader.
///
/// # Errors
/// One sentence, with what to do about it.
pub fn give_up_root(data_dir: &Path) -> Result<(), String> {
    if !User::of_this_process().is_root() {
        return Ok(());
    }
    let shown = data_dir.display();
    let owner = User::owning(data_dir)
        .map_err(|error| format!("cannot check the owner of {shown}: {error}"))?;
    let owner = match owner {
        Some(owner) if owner.is_root() => return Ok(()),
        Some(owner) => owner,
        None => {
            let made = ETCD.make_folder(data_dir);
            made.map_err(|error| format!("cannot create {shown} for user {}: {error}", ETCD.id))?;
            ETCD
        }
    };
    let error = owner.start_again();
    Err(format!(
        "cannot switch from root to user {}: {error}",
        owner.id
    ))
}
