//! Describes a fault's effect on this cluster, and finds the members that it hits.

use lab_judges::schedule::effect::World;
use lab_judges::schedule::fault::Fault;
use lab_judges::schedule::roles::Roles;

/// The members with a process, disk or clock fault.
fn faulty_members(world: &World) -> Vec<usize> {
    let nodes = world.lives.keys().chain(world.disks.keys());
    nodes.chain(world.clocks.keys()).copied().collect()
}

/// The members that have a fault of their own or can't reach a majority.
pub(super) fn struck(world: &World, roles: &Roles) -> Vec<usize> {
    let mut struck = faulty_members(world);
    let reach = |node: usize| {
        let both = |other: &&usize| {
            !world.links.is_cut(node, **other) && !world.links.is_cut(**other, node)
        };
        roles.members().iter().filter(both).count()
    };
    struck.extend(
        roles
            .members()
            .iter()
            .filter(|node| reach(**node) < roles.majority()),
    );
    struck.sort_unstable();
    struck.dedup();
    struck
}

/// For example: "the leader is cut off from everybody: n2 (leader) --x-- n1, n3".
pub(super) fn describe(fault: &Fault, world: &World, roles: &Roles) -> String {
    let name = |node: usize| {
        if roles.leader == Some(node) {
            format!("n{node} (leader)")
        } else {
            format!("n{node}")
        }
    };
    let mut parts: Vec<String> = faulty_members(world).into_iter().map(name).collect();
    let links = world.links.faulty_links();
    // List only the disconnected links. The fault's own text describes other link faults.
    for (from, to, quality) in links.filter(|(.., quality)| quality.cut.is_some()) {
        let back = world.links.link(to, from) == *quality;
        if back && from > to {
            continue;
        }
        let arrow = if back { "--x--" } else { "--x->" };
        parts.push(format!("{} {arrow} {}", name(from), name(to)));
    }
    if parts.is_empty() {
        return fault.to_string();
    }
    format!("{fault}: {}", parts.join(", "))
}
