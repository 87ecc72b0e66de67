//! The systems under test, and how much load each gets.

use clap::ValueEnum as _;
use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

/// The system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum System {
    Quorate,
    Etcd,
    /// A server that stores nothing and responds immediately. See [`crate::empty`].
    Empty,
}

impl fmt::Display for System {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Quorate => "quorate",
            Self::Etcd => "etcd",
            Self::Empty => "empty handler",
        })
    }
}

/// The number of Kubernetes nodes in a control-plane run, for one store or for both.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    pub system: Option<System>,
    pub nodes: NonZeroU32,
}

impl FromStr for Size {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str =
            "expected a number of nodes, such as 4000, etcd:4000 or quorate:4000";
        let (system, nodes) = text.split_once(':').unzip();
        Ok(Self {
            system: system
                .map(|it| System::from_str(it, true))
                .transpose()
                .map_err(|_| EXPECTED)?,
            nodes: nodes.unwrap_or(text).parse().map_err(|_| EXPECTED)?,
        })
    }
}

/// etcd's maximum throughput, in puts and gets per second.
#[derive(Clone, Copy, Debug)]
pub struct EtcdCapacity {
    pub puts: f64,
    pub gets: f64,
}

/// The capacity to assume in runs without etcd. It was measured with three members and the client on two cores.
impl Default for EtcdCapacity {
    fn default() -> Self {
        Self {
            puts: 10_000.0,
            gets: 14_000.0,
        }
    }
}

impl fmt::Display for EtcdCapacity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{:.0} puts/s, {:.0} gets/s",
            self.puts, self.gets
        )
    }
}
