//! An image of a whole disk, like a snapshot of a virtual machine, that a member can return to.

use super::syncs::unseen;
use super::{SimDisk, shadow};
use quorate::env::disk_memory::MemoryDisk;
use std::io;
use std::path::{Path, PathBuf};

pub struct DiskImage {
    real: PathBuf,
    memory: MemoryDisk,
}

impl SimDisk {
    /// Takes an image of the disk, including unsynced writes. The image's real files go into the new directory `dir`.
    pub fn image(&self, dir: &Path) -> io::Result<DiskImage> {
        unseen(|| shadow::copy_tree(self.root(), dir))?;
        Ok(DiskImage {
            real: dir.to_owned(),
            memory: self.inner.memory.copy(),
        })
    }

    /// Ends this boot like [`Self::kill`], but the next boot starts from `image`.
    pub fn go_back_to(&self, image: &DiskImage, next_root: &Path) -> io::Result<Self> {
        self.crash(next_root, |shadow, _, root| {
            shadow.replace(&image.real, root)?;
            Ok(image.memory.copy())
        })
    }
}
