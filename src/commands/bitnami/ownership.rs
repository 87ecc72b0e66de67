//! Drops root privileges, as Bitnami's image does when it is started as root.

use quorate_base::env::user::User;
use std::path::Path;

/// The image's `etcd` user. OpenShift's random users are in the same group, so they can write to the same places.
const ETCD: User = User { id: 1001, group: 0 };

/// Re-executes the process as the owner of the data directory. If root owns the data, the process stays root so that it
/// can still read it.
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
            let made = ETCD.create_private_dir(data_dir);
            made.map_err(|error| format!("cannot create {shown} for user {}: {error}", ETCD.id))?;
            ETCD
        }
    };
    let error = owner.reexec();
    Err(format!(
        "cannot switch from root to user {}: {error}",
        owner.id
    ))
}
