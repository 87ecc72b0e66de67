//! Runs the background tasks.

use super::disk_check::DiskCheck;
use super::disk_space::DiskWatch;
use super::lost_waiters::{self, LostWaiters};
use super::undo_space::UndoSpace;
use super::{auto_compaction, corrupt_check, memory_limit, undo_retention};
use crate::Node;
use crate::times::TimeKeeper;
use quorate_base::config::{Config, MemoryLimit};
use quorate_base::env::Env;
use quorate_base::layout::Layout;
use std::sync::Arc;

pub struct BackgroundTasks {
    node: Arc<Node>,
    disk_space: DiskWatch,
    undo_space: UndoSpace,
    times: TimeKeeper,
    follows_cgroup: bool,
    config: Config,
}

impl BackgroundTasks {
    pub fn new(node: Arc<Node>, config: &Config, env: &Env) -> anyhow::Result<Self> {
        let disk_space = DiskWatch {
            reserve: DiskCheck {
                disk: env.disk.clone(),
                data_dir: config.data_dir.clone(),
                compactor: node.compactor.clone(),
            },
            worker: env.threads.worker("disk-watch")?,
            time_limit: config.request_timeout(),
        };
        let times = TimeKeeper {
            disk: env.disk.clone(),
            file: Layout::Times.under(&config.data_dir),
            worker: disk_space.worker.clone(),
        };
        Ok(Self {
            node,
            disk_space,
            undo_space: UndoSpace {
                worker: env.threads.worker("undo-space")?,
                time_limit: config.request_timeout(),
            },
            times,
            // A simulation must not depend on the machine that it runs on.
            follows_cgroup: config.memory_limit == MemoryLimit::Cgroup && !env.threads.is_inline(),
            config: config.clone(),
        })
    }

    /// Runs until the node has stopped. The owner normally drops it before that.
    pub async fn run(self) {
        let (node, config) = (&self.node, &self.config);
        let time_limit = config.request_timeout();
        let worker = self.disk_space.worker.clone();
        let follows_cgroup = self.follows_cgroup;
        let follow_limit = async {
            if follows_cgroup {
                Box::pin(memory_limit::follow(&node.replica, worker))
                    .await
                    .ok();
            }
        };
        let remove_waiters = async {
            let mut waiters = LostWaiters::new(node);
            loop {
                tokio::time::sleep(lost_waiters::PERIOD).await;
                waiters.check().await;
            }
        };
        tokio::join!(
            Box::pin(remove_waiters),
            follow_limit,
            self.disk_space.run(node),
            self.times.run(&node.times, &node.reads),
            auto_compaction::run(node, config.auto_compaction, time_limit),
            undo_retention::run(node, config.undo_retention, time_limit),
            self.undo_space.run(node),
            corrupt_check::run(node, config.corrupt_check_time, time_limit),
        );
    }
}
